"""Reads the indexes of a table, and the columns that must have one, from a result of SHOW CREATE TABLE."""

from collections.abc import Iterator
from typing import NamedTuple

from lockd.workflows.databases.mysql.tokens import column_clauses, outside_parentheses, table_tokens

_ORDINARY = ("PRIMARY", "UNIQUE", "KEY")
_SPECIAL = ("FULLTEXT", "SPATIAL", "VECTOR")


class KeyPart(NamedTuple):
    """One part of an index. `column` is empty for an expression."""

    column: str
    is_prefix: bool
    is_descending: bool


class Index(NamedTuple):
    """One index of a table."""

    name: str
    parts: list[KeyPart]
    clause: str
    is_ordinary: bool
    """Whether it is a B-tree that the storage engine maintains alone, unlike a full-text index or a hashed one."""


def indexes_of(statement: str) -> list[Index]:
    """Returns the indexes of a table in their order."""
    found = []
    for clause in column_clauses(table_tokens(statement)):
        keys = [token.key for token in clause]
        if keys[0] in (*_ORDINARY, *_SPECIAL):
            name = "PRIMARY" if keys[0] == "PRIMARY" else clause[keys.index("KEY") + 1].name
            parts = [
                KeyPart(part[0].name, any(token.key == "(" for token in part), part[-1].key == "DESC")
                for part in column_clauses(clause)
            ]
            is_ordinary = keys[0] in _ORDINARY and not {"HASH", "OVERLAPS"} & set(keys)
            found.append(Index(name, parts, " ".join(token.text for token in clause), is_ordinary))
    return found


def columns_in_need(table: str, statement: str) -> Iterator[tuple[str, str]]:
    """Yields the table and name of each column with which an index must begin because of this table's definition.

    These are its AUTO_INCREMENT column, and the first column at either end of each of its foreign keys.
    """
    for clause in column_clauses(table_tokens(statement)):
        keys = [token.key for token in outside_parentheses(clause)]
        if "AUTO_INCREMENT" in keys:
            yield table, clause[0].name
        elif "FOREIGN" in keys:
            own, other = (index for index, token in enumerate(clause) if token.key == "(")
            yield table, clause[own + 1].name
            yield clause[other - 1].name, clause[other + 1].name
