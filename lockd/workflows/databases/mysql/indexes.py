"""Reads the indexes and foreign keys of a table from a result of SHOW CREATE TABLE."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from lockd.workflows.databases.mysql.tokens import Token, column_clauses, outside_parentheses, table_tokens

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


class ForeignKey(NamedTuple):
    """One foreign key of a table. At each end, an index must begin with the column that is named here."""

    name: str
    column: str
    parent: str
    parent_column: str
    clause: str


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
            found.append(Index(name, parts, _text(clause), is_ordinary))
    return found


def foreign_keys_of(statement: str) -> list[ForeignKey]:
    """Returns the foreign keys of a table in their order."""
    found = []
    for clause in column_clauses(table_tokens(statement)):
        if any(token.key == "FOREIGN" for token in outside_parentheses(clause)):
            own, other = (index for index, token in enumerate(clause) if token.key == "(")
            name, column, parent, parent_column = (clause[at].name for at in (1, own + 1, other - 1, other + 1))
            found.append(ForeignKey(name, column, parent, parent_column, _text(clause)))
    return found


def counted_columns(statement: str) -> Iterator[str]:
    """Yields the name of a table's AUTO_INCREMENT column, if it has one."""
    for clause in column_clauses(table_tokens(statement)):
        if any(token.key == "AUTO_INCREMENT" for token in outside_parentheses(clause)):
            yield clause[0].name


def _text(clause: Sequence[Token]) -> str:
    return " ".join(token.text for token in clause)
