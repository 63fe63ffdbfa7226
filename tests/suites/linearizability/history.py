"""Defines the calls that clients record, each with its request, its response and the times of both."""

from dataclasses import dataclass
from typing import NamedTuple


class Violation(AssertionError):
    """The history shows that lockd has broken a guarantee."""


class Holder(NamedTuple):
    """A holder of one lock, as IsLocked, Get and List report it."""

    name: str
    mode: str
    owner: str
    token: int

    def __str__(self) -> str:
        return f"{self.name} {self.mode} by {self.owner} with token {self.token or 'unknown'}"


class Waiter(NamedTuple):
    """A request in the queue of one lock, as Get reports it."""

    mode: str
    owner: str
    arrival: int = 0
    """A number that tells the successive requests of one lock object apart."""

    def __str__(self) -> str:
        return f"{self.mode} by {self.owner}"


@dataclass(frozen=True)
class Lock:
    """A request for one or more locks. Each request has a different owner.

    If the client has cancelled the request, the outcome is CANCELLED, and the call lasts until Cancel has returned.
    """

    owner: str
    modes: dict[str, str]
    """The mode, EXCLUSIVE or SHARED, for each lock name."""
    ttl_s: float
    outcome: str
    token: int = 0
    wait_s: float = 0
    waited_s: float = 0
    """How long the last attempt waited for its grant, according to the response."""
    session: int = 0

    def __str__(self) -> str:
        wants = ", ".join(f"{name} {mode}" for name, mode in self.modes.items())
        lease = f"session={self.session}" if self.session else f"ttl={self.ttl_s:g}"
        wait = f", wait={self.wait_s:g}" if self.wait_s else ""
        token = f" with token {self.token}" if self.token else ""
        waited = f" after {self.waited_s:g} s" if self.waited_s else ""
        return f"Lock({wants}, owner={self.owner}, {lease}{wait}) -> {self.outcome}{token}{waited}"


@dataclass(frozen=True)
class Unlock:
    token: int
    outcome: str

    def __str__(self) -> str:
        return f"Unlock(token={self.token}) -> {self.outcome}"


@dataclass(frozen=True)
class Renew:
    token: int
    ttl_s: float
    outcome: str

    def __str__(self) -> str:
        return f"Renew(token={self.token}, ttl={self.ttl_s:g}) -> {self.outcome}"


@dataclass(frozen=True)
class OpenSession:
    session: int
    ttl_s: float

    def __str__(self) -> str:
        return f"OpenSession(ttl={self.ttl_s:g}) -> session {self.session}"


@dataclass(frozen=True)
class KeepAlive:
    session: int
    ttl_s: float
    outcome: str

    def __str__(self) -> str:
        return f"KeepAlive(session={self.session}) -> {self.outcome}"


@dataclass(frozen=True)
class CloseSession:
    session: int

    def __str__(self) -> str:
        return f"CloseSession(session={self.session})"


@dataclass(frozen=True)
class IsLocked:
    name: str
    is_locked: bool
    holders: list[Holder]

    def __str__(self) -> str:
        return f"IsLocked({self.name}) -> {self.is_locked} [{', '.join(map(str, self.holders))}]"


@dataclass(frozen=True)
class Get:
    name: str
    holders: list[Holder]
    waiters: list[Waiter]

    def __str__(self) -> str:
        return f"Get({self.name}) -> [{', '.join(map(str, self.holders))}], queue [{', '.join(map(str, self.waiters))}]"


@dataclass(frozen=True)
class List:
    holders: list[Holder]

    def __str__(self) -> str:
        return f"List() -> [{', '.join(map(str, self.holders))}]"


Operation = Lock | Unlock | Renew | OpenSession | KeepAlive | CloseSession | IsLocked | Get | List


@dataclass(frozen=True, eq=False)
class Call:
    """An operation that has to take effect between two times, which are in seconds since the run began."""

    sent: float
    answered: float
    operation: Operation
    nodes: tuple[int, ...] = (1,)
    """The node that each attempt went to, of which the last one responded. It is empty for the library's streams."""

    def __str__(self) -> str:
        retries = f" (attempt {len(self.nodes)})" if len(self.nodes) > 1 else ""
        route = f"node {self.nodes[-1]}" if self.nodes else "stream"
        return f"{self.sent:8.3f} to {self.answered:7.3f}  {route}  {self.operation}{retries}"


@dataclass(frozen=True)
class Belief:
    """The time during which a lock object told the code in its `with` block that it had the lock."""

    holder: Holder
    ttl_s: float
    began: float
    until: float
    left: float
    """When the `with` statement ended, which includes the release."""
    is_lost: bool = False
    error: str = ""
    """The message of the LockLost that the program got."""
    is_cut_off: bool = False
    """Whether the test took this holder's network away."""
    is_async: bool = False

    def __str__(self) -> str:
        end = "lost" if self.is_lost else "released"
        return f"{self.began:8.3f} to {self.until:7.3f}  object  {self.holder}, ttl={self.ttl_s:g}, {end}"
