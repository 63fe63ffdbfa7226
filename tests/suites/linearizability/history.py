"""Defines the calls that clients record, each with its request, its response and the times of both."""

from dataclasses import dataclass
from typing import NamedTuple


class Holder(NamedTuple):
    """A holder of one lock, as IsLocked and List report it."""

    name: str
    mode: str
    owner: str
    token: int

    def __str__(self) -> str:
        return f"{self.name} {self.mode} by {self.owner} with token {self.token or 'unknown'}"


@dataclass(frozen=True)
class Lock:
    """A request for one or more locks, which does not wait. Each request has a different owner."""

    owner: str
    modes: dict[str, str]
    """The mode, EXCLUSIVE or SHARED, for each lock name."""
    ttl_s: float
    outcome: str
    token: int = 0

    def __str__(self) -> str:
        wants = ", ".join(f"{name} {mode}" for name, mode in self.modes.items())
        token = f" with token {self.token}" if self.token else ""
        return f"Lock({wants}, owner={self.owner}, ttl={self.ttl_s:g}) -> {self.outcome}{token}"


@dataclass(frozen=True)
class Unlock:
    token: int
    outcome: str

    def __str__(self) -> str:
        return f"Unlock(token={self.token}) -> {self.outcome}"


@dataclass(frozen=True)
class IsLocked:
    name: str
    is_locked: bool
    holders: list[Holder]

    def __str__(self) -> str:
        return f"IsLocked({self.name}) -> {self.is_locked} [{', '.join(map(str, self.holders))}]"


@dataclass(frozen=True)
class List:
    holders: list[Holder]

    def __str__(self) -> str:
        return f"List() -> [{', '.join(map(str, self.holders))}]"


Operation = Lock | Unlock | IsLocked | List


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
