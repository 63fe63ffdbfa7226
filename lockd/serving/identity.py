"""Defines what a caller presents to authenticate, who it then is, and what it is allowed to do."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from lockd.machine.commands import Role
from lockd.serving.errors import Reason, Refused

HEADER = "authorization"
SCHEME = "bearer "


class Identity(NamedTuple):
    """Names an authenticated caller and the credential that it presented."""

    name: str = ""
    """The caller's name. It is empty for an anonymous caller, when authentication is disabled."""
    credential: str = ""


@dataclass(frozen=True, slots=True)
class Grant:
    """Describes what a credential allows: a role, on the locks with the given prefixes, or on all if there are none."""

    name: str
    role: Role
    prefixes: tuple[str, ...]

    def covers(self, text: str) -> bool:
        """Returns whether the grant's prefixes include this lock name, or every name that starts with it."""
        return not self.prefixes or text.startswith(self.prefixes)


class Certificate(NamedTuple):
    """Contains the names and the validity of a verified client certificate."""

    common_name: str = ""
    names: frozenset[str] = frozenset()
    """The subject alternative names: URIs, DNS names and IP addresses."""
    begins: float = 0.0
    expires: float = math.inf
    host: str = ""
    """The address from which the certificate was presented."""


class Authenticator(Protocol):
    """Describes the interface through which a front end authenticates its callers."""

    async def identity(self, authorization: Sequence[str], certificate: Certificate | None) -> Identity:
        """Returns the caller's identity, given all its `authorization` headers. Raises Refused if
        authentication fails.
        """
        ...


def secret_of(authorization: Sequence[str]) -> str:
    """Returns the bearer token in the `authorization` headers, or an empty string if there is no such header.

    Raises Refused if there are several headers, or if the header uses another scheme.
    """
    if not authorization:
        return ""
    text = authorization[0]
    if len(authorization) > 1 or text[: len(SCHEME)].lower() != SCHEME:
        raise Refused(Reason.UNAUTHENTICATED, "the call must have one authorization header: Bearer TOKEN")
    return text[len(SCHEME) :].strip()
