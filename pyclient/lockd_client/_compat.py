"""Provides the parts of Python 3.11's standard library that the client needs on Python 3.10."""

import sys

__all__ = ["Self", "StrEnum", "Unpack", "add_note"]

if sys.version_info >= (3, 11):
    from enum import StrEnum
    from typing import Self, Unpack
else:
    from enum import Enum

    from typing_extensions import Self, Unpack

    class StrEnum(str, Enum):
        """An enumeration whose members are strings and print as their values."""

        __str__ = str.__str__


def add_note(error: BaseException, note: str) -> None:
    """Adds a note to an exception's `__notes__`. Python 3.10 does not print them in tracebacks."""
    vars(error).setdefault("__notes__", []).append(note)
