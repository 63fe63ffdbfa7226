"""Tells whether a database has data of its own, or only what comes with its schema.

No virtual table is ever opened, because it may need an extension that lockd lacks. SQLite keeps the content of one in
ordinary tables, whose names begin with its own and an underscore.
"""

import re
from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from lockd.workflows.databases import Address, connected, tables
from lockd.workflows.databases.connections import quoted

PREFILLED_TABLES = frozenset(
    {
        "meta",
        "attrib",
        "attrib_set",
        "attrib_type",
        "biotype",
        "external_db",
        "failed_description",
        "misc_set",
        "unmapped_reason",
    }
)
"""Ensembl's schema files and its controlled vocabularies fill these tables before any data are loaded."""

_VIRTUAL = "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage = 0"
_NEVER_EMPTY = ("config", "data", "stat", "node", "info")  # of full-text search, R*Trees and sqlite-vec
_SPATIALITE = re.compile(
    r"spatial_ref_sys(_aux)?|spatialite_history|sql_statements_log|data_licenses|(views_|virts_)?geometry_columns.*"
)


class Tables(NamedTuple):
    """A database's tables, without those in which SQLite's extensions keep their own records."""

    ordinary: frozenset[str]
    storage: frozenset[str]
    """The tables that contain the rows of virtual tables."""


class _Data(IntEnum):
    """Ranks contents. A virtual table is usually an index, so it cannot stand in for ordinary rows."""

    NONE = 0
    ONLY_VIRTUAL = 1
    ORDINARY = 2


def own_tables(database: Address) -> Tables:
    """Returns the tables that can contain a database's own rows. Raises Failed, TryAgain."""
    names = frozenset(tables(database))
    if database.engine != "sqlite":
        return Tables(names, frozenset())
    with connected(database) as connection:
        virtual = set(connection.exec_driver_sql(_VIRTUAL).scalars())
    names -= virtual | {f"{name}_{suffix}" for name in virtual for suffix in _NEVER_EMPTY}
    if "spatial_ref_sys" in names:
        names -= set(filter(_SPATIALITE.fullmatch, names))
    prefixes = tuple(f"{name}_" for name in virtual)
    storage = frozenset(name for name in names if name.startswith(prefixes))
    return Tables(names - storage, storage)


def is_empty(database: Address) -> bool:
    """Returns whether a database has no rows at all, not even in meta or a lookup table. Raises Failed, TryAgain."""
    own = own_tables(database)
    return not _has_rows(database, own.ordinary | own.storage)


def lacks_data_of(database: Address, other: Address) -> bool:
    """Returns whether a database has not been loaded, while the other one has. Raises Failed, TryAgain."""
    found = _data_of(database)
    return found is not _Data.ORDINARY and found < _data_of(other)


def _data_of(database: Address) -> _Data:
    own = own_tables(database)
    if _has_rows(database, own.ordinary - PREFILLED_TABLES):
        return _Data.ORDINARY
    return _Data.ONLY_VIRTUAL if _has_rows(database, own.storage - PREFILLED_TABLES) else _Data.NONE


def _has_rows(database: Address, names: Iterable[str]) -> bool:
    with connected(database) as connection:
        connection.execution_options(no_parameters=True)  # A % in a name is not a placeholder.
        queries = (f"SELECT 1 FROM {quoted(name)} LIMIT 1" for name in sorted(names))  # noqa: S608 - a quoted name
        return any(connection.exec_driver_sql(query).first() for query in queries)
