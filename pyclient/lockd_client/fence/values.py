"""Validates lock names and fencing tokens, and implements the rule that all fences apply."""

import re
from dataclasses import dataclass

from lockd_client._rpc.arguments import wrong_type
from lockd_client.errors import InvalidArgument
from lockd_client.fence.errors import StaleToken

TOKEN_MAX = 2**53 - 1
"""The highest fencing token that a cluster issues. The lowest is 1."""
NAME_BYTES_MAX = 512

_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f]")


@dataclass(frozen=True, slots=True)
class Fence:
    """A lock name with the fencing token that a holder presents. `shared` means that it is a read lock."""

    name: str
    token: int
    shared: bool = False

    def __post_init__(self) -> None:
        """Raise InvalidArgument if the name or the token is invalid."""
        checked_name(self.name)
        checked_token(self.token)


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


def check_not_stale(highest: int, name: str, token: int) -> None:
    """Raises StaleToken if `token` is below `highest`. An equal token passes, since a holder may write many times."""
    if token < highest:
        raise StaleToken(name, token, highest)
