"""Defines how the front ends describe the caller of a request."""

from dataclasses import dataclass, field

from lockd.config import Limits
from lockd.serving.identity import Certificate


@dataclass(frozen=True, slots=True)
class Caller:
    """Describes the caller of one request: its address, deadline and identity.

    If `timeout_s` is None, the node's default applies. `identity` and `credential` are empty for an anonymous caller.
    """

    peer: str
    timeout_s: float | None = None
    identity: str = ""
    credential: str = ""
    limits: Limits | None = None
    """The limits on the fields of this caller's commands, if its front end needs others than the node's."""
    certificate: Certificate | None = None
    key: str = field(init=False)
    """The key under which per-caller limits count this call. Without an identity, each connection counts
    as a caller.
    """

    def __post_init__(self) -> None:
        object.__setattr__(self, "key", self.identity or self.peer)
