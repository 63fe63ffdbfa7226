"""Defines the state of one Redis connection, and the work that a command leaves to be done."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from lockd.redis_port.arrivals import Arrival
from lockd.redis_port.resp import Reply
from lockd.serving.caller import Caller
from lockd.serving.identity import Certificate


@dataclass(slots=True, kw_only=True)
class Session:
    """Contains what a client has set up on its connection."""

    id: int
    address: str
    """The client's `host:port`."""
    local_address: tuple[str, int]
    is_connected: Callable[[], bool]
    """Returns False once the client has closed the connection, even if input remains to be read."""
    wait_for_turn: Callable[[], Awaitable[None]]
    """A deferred command awaits this to wait until no earlier command of the connection can hold up its reply."""
    certificate: Certificate | None = None
    caller: Caller | None = None
    """The authenticated caller, or None until the client has authenticated."""
    name: str = ""
    database: int = 0
    protocol: int = 2
    channels: set[bytes] = field(default_factory=set)
    patterns: set[bytes] = field(default_factory=set)
    """The Sentinel channels, and the patterns of channels, to which the client has subscribed."""
    master_name: bytes = b""
    """The name under which the client last asked for the master."""
    in_transaction: bool = False
    is_ending: bool = False
    """True if the connection accepts no more commands, and closes after its last reply."""
    arrival: Arrival = Arrival()
    """When the connection's latest input arrived."""
    newest_token: int = 0
    """The fencing token of the latest lock that was granted on this connection."""

    @property
    def subscriptions(self) -> int:
        return len(self.channels) + len(self.patterns)

    @property
    def host(self) -> str:
        return self.address.rpartition(":")[0]

    @property
    def peer(self) -> str:
        """The client's address as the audit log and the limits know it."""
        return f"redis:{self.address}"


class Deferred(NamedTuple):
    """Describes the part of a command that has to wait."""

    run: Callable[[], Awaitable[Reply]]
    names: tuple[str, ...] = ()
    """The locks that it uses. Commands on different locks run at once. One without locks delays all later ones."""
    is_acquire: bool = False
    is_renewal: bool = False
