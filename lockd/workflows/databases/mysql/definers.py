"""Decides whose privileges copied views, routines, triggers and events run with.

Whoever controls a source can write any code into its objects, and name any account as their definer. On the target,
that code must gain neither the privileges of the service's user nor those of an account that happens to share a name.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from lockd.workflows.databases.mysql.connection import Execute, first_column
from lockd.workflows.databases.mysql.grants import Grants
from lockd.workflows.databases.mysql.objects import StoredObject
from lockd.workflows.databases.mysql.tokens import Token

SET_DEFINER = ("SUPER", "SET USER", "SET_USER_ID", "SET_ANY_DEFINER")
"""Each of these privileges lets a user name another account as a definer. Which ones exist depends on the server."""


_NEEDED_BY_DEFINER = {"VIEW": "SELECT", "TRIGGER": "TRIGGER", "EVENT": "EVENT"}


class Origin(Enum):
    """The origin of the stored objects that are to be created on the target."""

    OTHER_SERVER = auto()
    SAME_SERVER = auto()
    TARGET = auto()


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_PRIVILEGED_WORDS = _words("DUMPFILE GLOBAL LOAD_FILE OUTFILE PASSWORD PERSIST PERSIST_ONLY ROLE SQL_LOG_BIN")
_PRIVILEGED_STATEMENTS = _words(
    "ALTER BACKUP BINLOG CACHE CHANGE CLONE CREATE DESCRIBE DROP EXECUTE EXPLAIN FLUSH GRANT GROUP_REPLICATION IMPORT"
    " INSTALL KILL LOAD LOCK PREPARE PURGE RENAME REPLICA REPLICAS RESET RESTART REVOKE SHOW SHUTDOWN SLAVE SLAVES"
    " UNINSTALL XA"
)
# After one of the first words, a.b is a column. After one of the second, it may be a table in the database a.
_BEFORE_COLUMNS = _words("BY HAVING SELECT SET WHERE")
_BEFORE_TABLES = _words(
    "; CALL DELETE DO ELSE FOR FROM INSERT INTO JOIN LASTVAL NEXTVAL REPLACE SETVAL STRAIGHT_JOIN TABLE THEN TRUNCATE"
    " UPDATE USING"
)
_COMPARISONS = _words("= < > !")
_UNSUPPORTED_CHARSETS = _words("big5 cp932 gb18030 gbk sjis swe7")  # A byte that looks like a quote may not be one.
_UNSUPPORTED_MODES = _words("MSSQL ORACLE")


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
    escapes = _escapes(objects, database, others)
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


def _escapes(objects: Sequence[StoredObject], database: str, others: Collection[str]) -> dict[StoredObject, str]:
    """Returns the objects that may reach beyond their database, directly or through others, each with the reason."""
    reasons = {item: reason for item in objects if (reason := escape_of(item, database, others))}
    mentions = {item: {token.name.lower() for token in item.tokens} for item in objects}
    unvisited = list(reasons)
    while unvisited:
        used = unvisited.pop()
        for item in objects if used.kind not in ("TRIGGER", "EVENT") else ():
            # Routine names are compared without regard to accents, so any non-ASCII name may be a match.
            is_ambiguous = not "".join([used.name, *mentions[item]]).isascii()
            if item not in reasons and (used.name.lower() in mentions[item] or is_ambiguous):
                reasons[item] = f"it uses {used}, where {reasons[used]}"
                unvisited.append(item)
    return reasons


def escape_of(item: StoredObject, database: str, others: Collection[str]) -> str:
    """Says how an object's own code may reach beyond `database`, or returns "" if it cannot.

    `others` are the lower-case names of the server's other databases. The analysis is conservative: it refuses whatever
    it cannot tell from a reference to another database, including one that does not exist yet.
    """
    if item.charset in _UNSUPPORTED_CHARSETS or _UNSUPPORTED_MODES & set(item.sql_mode.split(",")):
        return "its character set or sql_mode cannot be analysed"
    padding = Token("symbol", " ", 0)
    words = [padding, *item.tokens[1:], padding, padding, padding]  # The first token is CREATE.
    in_expression = [False]  # There is one entry for each open parenthesis.
    for index, token in enumerate(words[1:-3], 1):
        before, after = words[index - 1], words[index + 1]
        key = token.key if before.key != "." or token.kind == "symbol" else ""
        starts_statement = in_expression == [False]
        if token.kind == "comment" or key == "\\":
            return f"it contains {token.text[:20]}, which cannot be analysed"
        if key in _PRIVILEGED_WORDS or (starts_statement and key in _PRIVILEGED_STATEMENTS):
            return f"it uses {key}"
        if token.text.startswith("@@") and _PRIVILEGED_WORDS & set(token.text[2:].upper().split(".")):
            return f"it uses {token.text}"
        if token.name and after.key == "." and token.name != database:
            following = words[index + 3].key
            is_row = item.kind == "TRIGGER" and token.name.upper() in ("NEW", "OLD")
            is_compared = before.key in _COMPARISONS or following in _COMPARISONS
            is_column = in_expression[-1] or ((is_row or is_compared) and before.key not in _BEFORE_TABLES)
            if not is_column or following in ("(", ".") or token.name.lower() in others:
                return f"it refers to {token.name}.{words[index + 2].name}, which may be in another database"
        if key == "(":
            in_expression.append(in_expression[-1])
        elif key == ")" and len(in_expression) > 1:
            in_expression.pop()
        elif key in _BEFORE_TABLES and not (key == "REPLACE" and after.key == "("):
            in_expression[-1] = False
        elif key in _BEFORE_COLUMNS:
            is_index_hint = words[index - 2].key == "FOR"  # USE INDEX FOR ORDER BY is followed by more tables.
            is_type = key == "SET" and (after.key == "(" or before.key in ("CHAR", "CHARACTER"))
            in_expression[-1] |= not (is_index_hint or is_type)
    return ""
