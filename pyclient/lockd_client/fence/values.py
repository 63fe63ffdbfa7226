"""Validates lock names and fencing tokens, and implements the rule that all fences apply."""

import hashlib
import re
from dataclasses import dataclass

from lockd_client._arguments import wrong_type
from lockd_client.errors import InvalidArgument
from lockd_client.fence.errors import StaleToken

TOKEN_MAX = 2**53 - 1
"""The highest fencing token that a cluster issues. The lowest is 1."""
NAME_BYTES_MAX = 512
SLOT_MAX = 4095
"""The highest slot number of a semaphore. The lowest is 0."""

_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")


@dataclass(frozen=True, slots=True)
class Fence:
    """A lock name with the fencing token that a holder presents.

    `shared` means that it is a read lock. `slot` is the number of one held slot if the lock is a semaphore.
    """

    name: str
    token: int
    shared: bool = False
    slot: int | None = None

    def __post_init__(self) -> None:
        """Raise InvalidArgument if the name, the token or the slot is invalid."""
        checked_name(self.name)
        checked_token(self.token)
        checked_slot(self.slot)


def checked_name(name: str) -> str:
    """Returns a valid lock name, or raises InvalidArgument."""
    if not isinstance(name, str):
        raise wrong_type("name", "a str", name)
    try:
        size = len(name.encode())
    except UnicodeEncodeError as error:
        raise InvalidArgument(f"name is not valid UTF-8: {error}") from error
    if not 1 <= size <= NAME_BYTES_MAX or _CONTROL.search(name):
        raise InvalidArgument(f"name is {name!r}; it must be 1 to {NAME_BYTES_MAX} bytes without control characters")
    return name


def checked_token(token: int) -> int:
    """Returns a valid fencing token, or raises InvalidArgument. The token 0, of a lock that is not held, is invalid."""
    if not isinstance(token, int) or isinstance(token, bool) or not 1 <= token <= TOKEN_MAX:
        raise InvalidArgument(f"token must be a number from 1 to {TOKEN_MAX}, not {token!r}")
    return token


def checked_slot(slot: int | None) -> int | None:
    """Returns a valid slot number or None, or raises InvalidArgument."""
    if slot is not None and (not isinstance(slot, int) or isinstance(slot, bool) or not 0 <= slot <= SLOT_MAX):
        raise InvalidArgument(f"slot must be one number from 0 to {SLOT_MAX}, not {slot!r}")
    return slot


def mark_key(name: str, slot: int | None) -> str:
    """Returns the key under which the mark of a lock, or of one of its slots, is stored. It validates both arguments.

    A tab separates the slot from the name. No lock name has one, so the key cannot be that of another lock. A name that
    leaves no room for the slot is replaced by its hash, after another tab.
    """
    checked_name(name)
    if checked_slot(slot) is None:
        return name
    key = f"{name}\t{slot}"
    return key if len(key.encode()) <= NAME_BYTES_MAX else f"\t{hashlib.sha256(name.encode()).hexdigest()}\t{slot}"


def check_not_stale(highest: int, name: str, token: int, slot: int | None = None) -> None:
    """Raises StaleToken if `token` is below `highest`. An equal token passes, since a holder may write many times."""
    if token < highest:
        raise StaleToken(name, token, highest, slot)
