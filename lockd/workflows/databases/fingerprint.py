"""The fingerprint of a database, which identifies its definitions and its rows."""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from lockd.workflows.databases.address import Address
from lockd.workflows.steps import Failed

LISTED_MAX = 10


class Content(NamedTuple):
    """The row count of a table and a checksum of its rows."""

    rows: int
    checksum: str


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """A hash of all definitions in a database, and the content of each table by name."""

    definitions: str
    tables: Mapping[str, Content]


class SourceChanged(Failed):
    """The source no longer has the fingerprint that the copy was asked to reproduce."""

    def __init__(self, source: Address, what: str) -> None:
        super().__init__(f"{source} has changed since it was checked ({what})")


class CopyDiffers(Failed):
    """The copy is not identical to its source, although the source has not changed."""

    def __init__(self, source: Address, differences: Sequence[str]) -> None:
        super().__init__(f"the copy of {source} differs from it: {listed(differences)}")


def digest(definitions: object) -> str:
    """Returns a hash of any value that JSON can hold."""
    return hashlib.sha256(json.dumps(definitions, sort_keys=True).encode()).hexdigest()


def content_difference(table: str, expected: Content, found: Content) -> str:
    """Describes how the rows of a copied table differ from those of its source."""
    if expected.rows != found.rows:
        return f"table {table} has {found.rows} rows instead of {expected.rows}"
    return f"table {table} has different values"


def listed(items: Sequence[str]) -> str:
    """Joins the first few items for a message. Bytes that are not UTF-8 are replaced."""
    rest = f"; and {len(items) - LISTED_MAX} more" if len(items) > LISTED_MAX else ""
    return ("; ".join(items[:LISTED_MAX]) + rest).encode(errors="replace").decode()
