"""Decides whose privileges copied views, routines, triggers and events run with.

Whoever controls a source can write any code into its objects, and name any account as their definer. On the target,
that code must gain neither the privileges of the service's user nor those of an account that happens to share a name.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from lockd.workflows.databases.mysql.connection import Execute, first_column
from lockd.workflows.databases.mysql.grants import Grants
from lockd.workflows.databases.mysql.objects import StoredObject
from lockd.workflows.databases.mysql.reach import escape_of, with_callers

SET_DEFINER = ("SUPER", "SET USER", "SET_USER_ID", "SET_ANY_DEFINER")
"""Each of these privileges lets a user name another account as a definer. Which ones exist depends on the server."""


_NEEDED_BY_DEFINER = {"VIEW": "SELECT", "TRIGGER": "TRIGGER", "EVENT": "EVENT"}


class Origin(Enum):
    """The origin of the stored objects that are to be created on the target."""

    OTHER_SERVER = auto()
    SAME_SERVER = auto()
    TARGET = auto()


@dataclass(slots=True)
class Adoption:
    """The objects as they will be created on the target, what was changed in them, and why others are refused."""

    objects: list[StoredObject] = field(default_factory=list)
    changes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


def adopt(
    execute: Execute, grants: Grants, objects: Sequence[StoredObject], database: str, origin: Origin, definer: str = ""
) -> Adoption:
    """Prepares objects for creation in `database`, on the server that `execute` is connected to.

    An object that stays on its server keeps its definer if it works that way, since it gains nothing. Any other object
    gets the account `definer`, if the operator has named one. Otherwise it gets the connected user, without its
    privileges: a view or routine runs as its invoker, and a trigger or event must be confined to its own database.
    """
    kept = {grants.account} if origin is not Origin.OTHER_SERVER else set()
    if kept and grants.has_global(*SET_DEFINER):
        kept |= known_accounts(execute)
    if origin is Origin.SAME_SERVER:
        for account in {item.definer for item in objects} & kept - {grants.account}:
            if Grants(execute, account).missing(database, definer_privileges(objects, account)):
                kept.remove(account)
    others = {name.lower() for name in first_column(execute, "SHOW DATABASES") if name != database}
    escapes = with_callers(objects, lambda item: escape_of(item, database, others))
    result = Adoption()
    for item in objects:
        if item.definer in kept:
            result.objects.append(item)
            continue
        adopted = item.defined_by(definer or grants.account)
        if not definer and item.security == "DEFINER":
            if item.kind in ("VIEW", "FUNCTION", "PROCEDURE") and "ORACLE" not in item.sql_mode:
                adopted = adopted.as_invoker()
            elif reason := escapes.get(item):
                result.problems.append(f"{item} would run with the privileges of {grants.account}, and {reason}")
                continue
        result.objects.append(adopted)
        if adopted.security != item.security:
            result.changes.append(f"{item} gets SQL SECURITY INVOKER and the definer {adopted.definer}")
        elif adopted.definer != item.definer:
            result.changes.append(f"{item} gets the definer {adopted.definer}")
    return result


def definer_privileges(objects: Sequence[StoredObject], account: str) -> list[str]:
    """Returns the privileges that an account needs on a database so that the objects which it defines can run."""
    kinds = {item.kind for item in objects if item.definer == account and item.security == "DEFINER"}
    return sorted({_NEEDED_BY_DEFINER.get(kind, "EXECUTE") for kind in kinds})


def known_accounts(execute: Execute) -> set[str]:
    """Returns the accounts that the user can see, written as user@host."""
    grantees = first_column(execute, "SELECT DISTINCT GRANTEE FROM information_schema.USER_PRIVILEGES")
    return {"@".join(grantee[1:-1].rsplit("'@'", 1)) for grantee in grantees}
