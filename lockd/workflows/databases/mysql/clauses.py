"""Describes the clauses of CREATE TABLE in words that are the same on every server.

These are the properties that information_schema omits, spells differently in each version, or hides from a user who has
only SELECT.
"""

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise

from lockd.workflows.databases.mysql.tokens import (
    Literal,
    Token,
    column_clauses,
    end_of_group,
    literal_at,
    outside_parentheses,
)

_INDEX_STARTS = ("PRIMARY", "UNIQUE", "FULLTEXT", "SPATIAL", "KEY")
_OPTIONS = ("SRID", "REF_SYSTEM_ID", "PARSER", "ENCRYPTION", "ENGINE_ATTRIBUTE", "SECONDARY_ENGINE_ATTRIBUTE")
_DISPLAY_WIDTH = re.compile(r"^(tinyint|smallint|mediumint|int|bigint|year)\(\d+\)(?!.*zerofill)")


def portable_type(printed: str) -> str:
    """Returns a data type without a display width that has no effect, and without MariaDB's note on its format."""
    printed = re.sub(r" /\* [\w. -]+ \*/$", "", printed)
    return "geometrycollection" if printed == "geomcollection" else _DISPLAY_WIDTH.sub(r"\1", printed)


def options_of(clause: Sequence[Token], *more: str) -> Iterator[str]:
    """Yields the options of a column, index or table that another server may skip without an error."""
    words = [token for token in outside_parentheses(clause) if token.key != "="]
    for option, value in pairwise(words):
        if option.key in (*_OPTIONS, *more) and (option.key, value.text.upper()) != ("ENCRYPTION", "'N'"):
            yield f"{option.key} {value.name or value.text}"


def constraints_of(statement: Sequence[Token]) -> Iterator[tuple[str, str]]:
    """Yields the name and the description of each foreign key, unenforced check and index option."""
    for clause in column_clauses(statement):
        keys = [token.key for token in outside_parentheses(clause)]
        if keys[0] in _INDEX_STARTS:
            index = "index " + ("PRIMARY" if keys[0] == "PRIMARY" else clause[keys.index("KEY") + 1].name)
            if {"INVISIBLE", "IGNORED"} & set(keys):
                yield index, "INVISIBLE"
            for option in sorted(options_of(clause, "COMMENT")):
                yield index, option
        elif "FOREIGN" in keys:
            yield f"foreign key {clause[1].name}", _foreign_key(clause)
        elif ("NOT", "ENFORCED") in pairwise(keys):
            yield f"check {clause[1].name}", "NOT ENFORCED"


def _foreign_key(clause: Sequence[Token]) -> str:
    """Describes a foreign key. RESTRICT and NO ACTION both mean the default, and each server omits one of them."""
    end = max(index for index, token in enumerate(clause) if token.key == ")") + 1
    columns = "".join(" -> " if token.key == "REFERENCES" else token.text for token in clause[4:end])
    rules = "".join(f" {token.key}" for token in clause[end:])
    return columns + re.sub(r" ON \w+ (?:RESTRICT|NO ACTION)", "", rules)


def described(literal: Literal, is_text: bool) -> str:
    """Describes a value. In a portable statement, a text column's value is hexadecimal only if no text equals it."""
    return f"0x{literal.data.hex().upper()}" if literal.is_hex and is_text else repr(literal.text)


def default_of(clause: Sequence[Token], is_text: bool) -> str:
    """Describes a column's default. Servers differ in whether they quote numbers, and put literals in parentheses."""
    keyword = next((token for token in outside_parentheses(clause) if token.key == "DEFAULT"), None)
    if keyword is None:
        return ""
    value = clause[clause.index(keyword) + 1 :]
    if value[0].key == "(":
        value = value[: end_of_group(value, 0)]
    else:
        value = value[: next((n for n, (a, b) in enumerate(pairwise(value), 1) if a.end != b.start), len(value))]
    value = [token for token in value if token.key not in ("(", ")") and not token.key.startswith("_")]
    text = "".join(token.text for token in value)
    if text == "NULL":
        return ""
    if now := re.fullmatch(r"(?i)(?:current_timestamp|now)(\d?)", text):
        return f"CURRENT_TIMESTAMP({now[1] or 0})"
    if (literal := literal_at(value, 0)) and literal.end == value[-1].end:
        return described(literal, is_text and value[0].start == keyword.end + 1)
    if re.fullmatch(r"-?[0-9][0-9.]*(?:e[-+]?[0-9]+)?|b'[01]*'", text):
        return repr(text)
    return "an expression"
