"""Decides which databases a handover may read, replace or drop.

Three rules apply: the prefixes of the caller's token, the settings allowed_sources and allowed_targets, and the rule
that lockd's own state is never a source or a target. The first two need no connection, so they are checked before a
database is opened.
"""

import os
import re
from collections.abc import Sequence

from lockd.workflows.databases import Address, exists, tables
from lockd.workflows.databases.connections import SQLITE_JOURNALS, Damaged
from lockd.workflows.databases.identity import is_same_database
from lockd.workflows.handover.errors import Forbidden
from lockd.workflows.handover.settings import Settings
from lockd.workflows.jobs.values import Rejected
from lockd.workflows.steps import Failed

SOURCE, TARGET = "src_uri", "tgt_uri"

_OWN_TABLES = frozenset({"lockd_jobs", "lockd_loads"})
_WORK_IN_PROGRESS = re.compile(r"(_lockd_[0-9a-f]{8}_(new|old|try)|\.lockd-[0-9a-f]{8}-(new|old|none).*)$")


def is_covered(prefixes: Sequence[str], database: Address) -> bool:
    """Returns True if a token with these prefixes may lock the database. A token without prefixes may lock any."""
    return not prefixes or database.resource.startswith(tuple(prefixes))


def check_prefixes(prefixes: Sequence[str], field: str, database: Address) -> None:
    """Raises Forbidden unless the prefixes cover the database. The message reveals nothing about the database."""
    if not is_covered(prefixes, database):
        raise Forbidden(field, f"is outside of your token's prefixes: {', '.join(prefixes)}")


def check_allowed(settings: Settings, field: str, database: Address) -> None:
    """Raises Rejected unless allowed_sources (for SOURCE) or allowed_targets (for TARGET) permits the database."""
    setting, locations = (
        ("allowed_sources", settings.sources) if field == SOURCE else ("allowed_targets", settings.targets)
    )
    if not locations:
        return
    if field == TARGET:
        locations = (*locations, *settings.known_locations)
    prefixes = list(dict.fromkeys(location.resource.rstrip("/") + "/" for location in locations))
    if not is_covered(prefixes, database):
        raise Rejected(field, f"is outside of this service's {setting}: {', '.join(prefixes)}")


def check_not_own(settings: Settings, database: Address) -> None:
    """Raises Failed if the database holds the state of this or another lockd service, or is not a database at all.

    This connects to the database, and raises TryAgain if it does not answer.
    """
    if any(is_same_database(database, own) for own in settings.own_state):
        raise Failed(f"{database} holds this service's own state, so it cannot be a source or a target")
    name = os.path.realpath(database.path) if database.engine == "sqlite" else database.name
    if _WORK_IN_PROGRESS.search(name) or (database.engine == "sqlite" and name.endswith(SQLITE_JOURNALS)):
        raise Failed(f"{database} has a name that is reserved for the working data of lockd or SQLite")
    if database.engine == "sqlite" and os.path.exists(name) and not os.path.isfile(name):
        raise Failed(f"{database} is not a regular file")
    try:
        found = tables(database) if exists(database) else []
    except Damaged:  # It may be replaced, unlike a file that never was a database.
        return
    if _OWN_TABLES.intersection(found):
        raise Failed(f"{database} holds the state of a lockd service, so it cannot be a source or a target")
