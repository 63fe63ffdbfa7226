"""Reads the exact values that bound the partitions of a table, and checks that its rows are in the right ones.

SHOW CREATE TABLE converts these values to UTF-8. On MySQL 8, it also prints them as they were parsed by whichever
connection opened the table, and a connection with the character set `binary` garbles them.
"""

import secrets
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql import charsets
from lockd.workflows.databases.mysql.connection import Execute, Version
from lockd.workflows.databases.mysql.tokens import Edit, Token, end_of_group, literals_in, tokens

Partitions = Mapping[str, tuple[str, str]]
"""The method and the values of each partition of a table, by name and in order, as information_schema has them."""


def read_partitions(execute: Execute) -> defaultdict[str, dict[str, tuple[str, str]]]:
    """Returns the partitions of each table in the current database."""
    # Except on MySQL 8, a value is printed as bytes if the client's character set lacks one of its characters. This one
    # even lacks the backslash and the tilde, for which Japanese character sets have two codes.
    execute("SET SESSION character_set_client = swe7")
    rows = execute(
        "SELECT TABLE_NAME, PARTITION_NAME, PARTITION_METHOD, PARTITION_DESCRIPTION FROM information_schema.PARTITIONS"
        " WHERE TABLE_SCHEMA = DATABASE() AND PARTITION_NAME IS NOT NULL ORDER BY PARTITION_ORDINAL_POSITION"
    )
    execute("SET SESSION character_set_client = utf8mb4")
    found: defaultdict[str, dict[str, tuple[str, str]]] = defaultdict(dict)
    for table, name, method, values in rows:
        found[table][name] = method, values or ""
    return found


def exact_values(
    execute: Execute, statement: Sequence[Token], partitions: Partitions, version: Version
) -> Iterator[Edit]:
    """Yields the edits that give each string in the partitions of CREATE TABLE its exact and portable literal."""
    has_dictionary = not version.is_mariadb and version.series >= (8, 0)
    for name, values in _values(statement):
        stored = list(literals_in(tokens(partitions.get(name, ("", ""))[1])))
        for index, printed in enumerate(literals_in(values)):
            # MySQL 5.7 cuts a description off at the first byte that is not UTF-8.
            value = stored[index] if index < len(stored) and (has_dictionary or stored[index].is_hex) else printed
            charset = value.charset or "binary"
            yield Edit(printed.start, printed.end, charsets.literal(execute, value.data, charset, f"_{charset} "))


def descriptions(statement: Sequence[Token], partitions: Partitions) -> Iterator[tuple[str, str]]:
    """Yields the name and the portable description of the partitioning, and of each partition that has values."""
    if partitions:
        yield "the partitions", " ".join(f"{name} by {method}" for name, (method, _) in partitions.items())
    for name, values in _values(statement):
        yield f"partition {name}", "".join(token.text for token in values[1:-1])


def has_hidden_codes(statement: str, collations: Sequence[str]) -> bool:
    """Returns whether a partition value may have one of the punctuation marks that armscii8 has twice.

    No server reveals which of the two codes it has stored.
    """
    if "armscii8" not in map(charsets.charset_of, collations):
        return False
    texts = (value.text for _, values in _values(tokens(statement)) for value in literals_in(values))
    return any(mark in text for text in texts for mark in "()'.,-")


def misplaced_rows(execute: Execute, table: str) -> str:
    """Has the server check that each row of a copied table is in its partition. Returns its complaint, or ""."""
    # Renaming makes the server parse the definition again, as it will after the swap. It would otherwise check the rows
    # against the same cached bounds that have placed them.
    name, other = quoted(table), f"_lockd_{secrets.token_hex(8)}"
    execute(f"RENAME TABLE {name} TO {other}, {other} TO {name}")
    errors = [text for _, _, kind, text in execute(f"CHECK TABLE {name} MEDIUM") if kind.lower() == "error"]
    return errors[0].partition(":\n")[0] if errors else ""  # The rest of the message shows a row's data.


def _values(statement: Sequence[Token]) -> Iterator[tuple[str, Sequence[Token]]]:
    """Yields the name of each partition that has a list of values, and that list with its parentheses."""
    for index, token in enumerate(statement):
        if token.key == "VALUES" and statement[index - 2].key == "PARTITION":
            start = index + (2 if statement[index + 1].key == "IN" else 3)
            if statement[start].key == "(":
                yield statement[index - 1].name, statement[start : end_of_group(statement, start)]
