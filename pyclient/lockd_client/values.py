"""Defines the values that the client's methods for locks take and return.

Durations are float seconds. Fields that end in `_ms` are milliseconds on the cluster clock.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from lockd_client.clock import now

NO_DEADLINE = math.inf
"""The deadline of a lock that is held until it is released."""
PASSED = -math.inf
"""The deadline of a lock that is not held."""


class Outcome(StrEnum):
    """The result of a request. `UNSPECIFIED` stands for an outcome that only a newer node knows."""

    UNSPECIFIED = "UNSPECIFIED"
    GRANTED = "GRANTED"
    HELD_BY_OTHER = "HELD_BY_OTHER"
    LOST = "LOST"  # the request was granted, but the hold has since ended
    RELEASED = "RELEASED"
    NOT_HELD = "NOT_HELD"
    RENEWED = "RENEWED"
    QUEUED = "QUEUED"
    TIMED_OUT = "TIMED_OUT"
    DEADLOCK = "DEADLOCK"
    UPGRADE_REFUSED = "UPGRADE_REFUSED"  # a re-entrant exclusive request by a shared holder
    CANCELLED = "CANCELLED"
    TOO_FEW_SLOTS = "TOO_FEW_SLOTS"
    HOLD_BUSY = "HOLD_BUSY"  # the hold was acquired more than once, so it cannot be converted or handed over
    ASKED = "ASKED"
    DONE = "DONE"  # a run with the same key has already succeeded
    ATTEMPTS_EXHAUSTED = "ATTEMPTS_EXHAUSTED"
    STOPPING = "STOPPING"  # the holder has been told to stop; the client's own calls wait for the end of that


class Mode(StrEnum):
    """Whether a lock is held by one holder or shared among several. The slots of a semaphore count as `SHARED`."""

    EXCLUSIVE = "EXCLUSIVE"
    SHARED = "SHARED"


class State(StrEnum):
    """The state of a hold, judged by the client's own clock.

    Attributes:
        CONNECTED: The lock is held. A lock without automatic renewal stays in this state until it is lost.
        SUSPENDED: The lock is still held, but less than a third of its TTL is left, because renewals failed or the work
            reported no progress. Do not start work that takes longer than `remaining()`.
        LOST: The lease may have expired, and someone else may hold the lock. This state is final.
    """

    CONNECTED = "CONNECTED"
    SUSPENDED = "SUSPENDED"
    LOST = "LOST"


@dataclass(frozen=True, slots=True)
class RequestId:
    """An id that makes a repeated request take effect only once. Set either `id`, or `client` and `sequence`.

    Attributes:
        id: Any 1 to 64 bytes.
        not_after_ms: The cluster time after which the request is rejected, unless the cluster remembers it.
        client: The 16 bytes that identify a client, in ids that the library generates.
        sequence: The number of the request within that client, starting at 1.
        attempts: How many times the request has been sent.
    """

    id: bytes = b""
    not_after_ms: int = 0
    client: bytes = b""
    sequence: int = 0
    attempts: int = 0


@dataclass(frozen=True, slots=True)
class Slots:
    """A request for slots of a semaphore, as an item of `lock_all()` or `convert()`.

    Attributes:
        name: The name of the semaphore.
        slots: The number of slots that the semaphore has, from 1 to 4096. If an admin has set a size, the lower of the
            two applies. None uses the admin's size.
        take: The number of slots to take.
    """

    name: str
    slots: int | None = None
    take: int = 1


@dataclass(frozen=True, slots=True)
class Tree:
    """A request for a tree lock, as an item of `lock_all()` or `convert()`.

    Attributes:
        prefix: The lock covers every name that starts with this.
        shared: Whether to take a shared (read) lock instead of an exclusive one.
    """

    prefix: str
    shared: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Asked:
    """A request that a holder release its lock.

    Attributes:
        reason: Why the lock is needed.
        by: The label of whoever asked.
        by_identity: Their authenticated identity, or an empty string if the cluster has no authentication.
        since_ms: When they asked, on the cluster clock.
        age: How many seconds before the response they asked.
    """

    reason: str
    by: str
    by_identity: str = ""
    since_ms: int = 0
    age: float = field(default=0.0, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    """One hold on one lock. Durations are in seconds, as of the response.

    Attributes:
        name: The name of the lock.
        token: The fencing token.
        owner: The holder's label.
        acquired_ms: When the lock was granted, on the cluster clock.
        age: How long the lock has been held.
        ttl: The length of the lease, or 0 if the lock is held until it is released.
        lease_remaining: How long the lease lasts unless it is renewed.
        reason: The reason that the holder gave.
        metadata: The metadata that the holder gave.
        mode: Whether the hold is exclusive or shared.
        session_id: The session of the hold, or 0.
        agent: The label of the thread or task that holds the lock.
        count: The number of re-entrant acquisitions that have not been released.
        names: The number of locks that were granted together, including this one.
        identity: The authenticated caller, or an empty string if the cluster has no authentication.
        tree: The prefix if this is a tree lock, or an empty string. In a result about one lock, `name` is still the
            name of that lock.
        held_slots: The numbers of the slots that are held, if the lock is a semaphore.
        slots: The number of slots that the holder said the semaphore has, or 0.
        asked: The request to release the lock, if anyone has made one.
        key: The run key, or an empty string if the hold has none.
        attempt: Which attempt at that run this hold is, counting from 1, or 0 without a key.
        in_use: Whether a client works under the lock itself, unlike the holder of a ticket.
        stopping: Who is breaking the lock and why, if its holder has been told to stop.
    """

    name: str
    token: int
    owner: str
    acquired_ms: int
    age: float
    ttl: float
    lease_remaining: float
    reason: str
    metadata: Mapping[str, str] = field(hash=False)
    mode: Mode = Mode.EXCLUSIVE
    session_id: int = 0
    agent: str = ""
    count: int = 1
    names: int = 1
    identity: str = ""
    tree: str = ""
    held_slots: tuple[int, ...] = ()
    slots: int = 0
    asked: Asked | None = None
    key: str = ""
    attempt: int = 0
    in_use: bool = False
    stopping: Asked | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiter:
    """A request that is waiting for a lock.

    Attributes:
        name: The name of the lock.
        mode: The requested mode.
        position: The number of waiters ahead of this one.
        owner: The waiter's label.
        session_id: The session of the request, or 0.
        agent: The label of the waiting thread or task.
        waited: How many seconds it has waited.
        until_ms: When it will time out, on the cluster clock, or 0 if it has no time limit.
        reason: The reason that the waiter gave.
        metadata: The metadata that the waiter gave.
        identity: The authenticated caller, or an empty string if the cluster has no authentication.
        tree: The prefix if the request is for a tree lock, or an empty string.
        take: The number of slots that it is waiting for, or 0 if the lock is not a semaphore.
        slots: The number of slots that the waiter said the semaphore has, or 0.
        arrival: Its place in the order of arrival of all waiters.
        passes: If not 0, it goes ahead of the waiter with this `arrival` and of all later ones, to avoid a deadlock.
        key: The run key, or an empty string if the request has none.
        offered_to_node: If not 0, it is the turn of this request, and the node with this id has yet to claim the lock
            for it. This happens only to gRPC and HTTP calls without a request id.
    """

    name: str
    mode: Mode
    position: int
    owner: str
    session_id: int
    agent: str
    waited: float
    until_ms: int
    reason: str
    metadata: Mapping[str, str] = field(hash=False)
    identity: str = ""
    tree: str = ""
    take: int = 0
    slots: int = 0
    arrival: int = 0
    passes: int = 0
    key: str = ""
    offered_to_node: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LockInfo:
    """The holders and waiters of one lock, including those of the tree locks that cover it.

    Attributes:
        name: The name of the lock.
        holders: The holders, up to the requested limit.
        waiters: The waiters in queue order, up to the requested limit.
        holders_count: The total number of holders.
        waiters_count: The total number of waiters.
        delayed_until_ms: When the lock delay ends, on the cluster clock, or 0 if there is none.
        clock_ms: The cluster clock at the time of the response.
        size: The size that an admin has set for the semaphore, or 0.
        slots_held: The number of slots that are held.
        slots_reserved: The number of free slots that are reserved for waiters.
    """

    name: str
    holders: tuple[Holder, ...]
    waiters: tuple[Waiter, ...]
    holders_count: int
    waiters_count: int
    delayed_until_ms: int
    clock_ms: int
    size: int = 0
    slots_held: int = 0
    slots_reserved: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class SemaphoreSize:
    """A semaphore whose size an admin has set.

    Attributes:
        name: The name of the semaphore.
        size: The number of slots.
        held: The number of slots that are held. It can exceed a size that was lowered.
        waiters: The number of waiting requests.
    """

    name: str
    size: int
    held: int
    waiters: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Leader:
    """The winner of an election.

    Attributes:
        value: The value that the leader passed to `elect()`.
        token: The fencing token, which is higher than that of every earlier leader.
        owner: The leader's label.
        age: How many seconds it has been the leader.
    """

    value: str
    token: int
    owner: str
    age: float = field(compare=False)


@dataclass(frozen=True, slots=True)
class CycleLink:
    """One wait in a deadlock. This agent waits for a lock that the next agent in the cycle blocks.

    Attributes:
        owner: The waiter's label.
        session_id: The waiter's session, or 0.
        agent: The label of the waiting thread or task.
        name: The lock that it is waiting for.
    """

    owner: str
    session_id: int
    agent: str
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenCheck:
    """The result of `check_token()`, which is true if the token is current.

    Attributes:
        is_current: Whether the lock is held with the token.
        holders: The current holders of the lock.
        wanted: Whether the hold blocks a waiting request.
        asked: The request to release the hold, if anyone has made one.
    """

    is_current: bool
    holders: tuple[Holder, ...]
    wanted: bool = False
    asked: Asked | None = None

    def __bool__(self) -> bool:
        return self.is_current


class EventKind(StrEnum):
    """The kind of an event. `LEFT` means that a waiter left the queue without getting the lock. The last four
    mean that an admin cancelled a run, paused or resumed a scheduled job, or undid a cancellation.
    """

    UNSPECIFIED = "UNSPECIFIED"  # a kind that only a newer node knows
    GRANTED = "GRANTED"
    RELEASED = "RELEASED"
    EXPIRED = "EXPIRED"
    BROKEN = "BROKEN"
    WAITING = "WAITING"
    LEFT = "LEFT"
    DELAY_ENDED = "DELAY_ENDED"
    ASKED = "ASKED"
    CANCELLED = "CANCELLED"
    PAUSED = "PAUSED"
    RESUMED = "RESUMED"
    UNCANCELLED = "UNCANCELLED"


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A change to a lock or a set of locks.

    Attributes:
        revision: The cluster-wide sequence number of the event.
        kind: What happened.
        wants: The names of the locks, each with its mode.
        clock_ms: When it happened, on the cluster clock.
        token: The fencing token of the hold, or 0.
        owner: The label of the holder or waiter.
        session_id: The session of the holder or waiter, or 0.
        reason: The holder's reason, that of the caller in `by`, or why the waiter left.
        by: The label of whoever broke the hold, asked for it, or cancelled, paused or resumed its work.
        by_identity: Their authenticated identity.
        by_credential: The access token or certificate that they used.
        trees: The prefixes of the tree locks among `wants`.
        take: The number of requested slots of each semaphore among `wants`.
        held_slots: The numbers of the held slots of each semaphore among `wants`.
        replaces: For a grant by a conversion or a takeover, the fencing token of the previous hold, or else 0.
        replaced_by: For a release by a conversion or a takeover, the fencing token of the next hold, or else 0.
        key: The key of the run that was cancelled.
        pause: For how many seconds the job was paused.
    """

    revision: int
    kind: EventKind
    wants: tuple[tuple[str, Mode], ...]
    clock_ms: int
    token: int
    owner: str
    session_id: int
    reason: str
    by: str
    by_identity: str = ""
    by_credential: str = ""
    trees: tuple[str, ...] = ()
    take: Mapping[str, int] = field(default_factory=dict, hash=False)
    held_slots: Mapping[str, tuple[int, ...]] = field(default_factory=dict, hash=False)
    replaces: int = 0
    replaced_by: int = 0
    key: str = ""
    pause: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class LockAnswer:
    """The result of `try_lock()` or `convert()`, which is true if the lock was acquired.

    Attributes:
        acquired: Whether the lock was acquired.
        outcome: The outcome of the request.
        token: The fencing token, or 0 if the lock was not acquired.
        lease_remaining: How many seconds of the lease were left when the node responded.
        deadline: When to consider the lock lost, on the clock of `lockd_client.now()`. It includes a margin for clock
            drift. It is infinite without a TTL, and minus infinity if the lock was not acquired.
        holders: Up to 32 current holders.
        clock_ms: The cluster clock at the time of the response.
        waited: How many seconds the request waited.
        waiters: The number of waiters.
        delayed_until_ms: When the lock delay ends, on the cluster clock, or 0 if there is none.
        cycle: For a deadlock, the waits in the cycle, starting with this request.
        count: The number of re-entrant acquisitions, including this one.
        sent: When the answered attempt was sent, on the same clock as `deadline`.
        held_slots: The numbers of the granted slots, by semaphore name.
    """

    acquired: bool
    outcome: Outcome
    token: int
    lease_remaining: float
    deadline: float
    holders: tuple[Holder, ...]
    clock_ms: int
    waited: float = 0.0
    waiters: int = 0
    delayed_until_ms: int = 0
    cycle: tuple[CycleLink, ...] = ()
    count: int = 0
    sent: float = 0.0
    held_slots: Mapping[str, tuple[int, ...]] = field(default_factory=dict, hash=False)

    def __bool__(self) -> bool:
        return self.acquired

    def remaining(self) -> float:
        """Return the seconds until `deadline`, or 0 if it has passed. At 0, stop the protected work."""
        return max(0.0, self.deadline - now())


@dataclass(frozen=True, slots=True, kw_only=True)
class UnlockAnswer:
    """The result of `unlock()` or `break_hold()`, which is true if a hold was released.

    Attributes:
        released: Whether a hold was released. If not, nothing changed.
        outcome: The outcome of the request.
        holders: The current holders, if nothing was released and a name was given.
        count: The number of re-entrant acquisitions that remain.
        confirmed: Whether the holder confirmed that it has stopped. It is None if the holder was not told to stop.
        may_run_for: If it did not confirm, how many more seconds it may believe that it has the lock.
    """

    released: bool
    outcome: Outcome
    holders: tuple[Holder, ...]
    count: int = 0
    confirmed: bool | None = None
    may_run_for: float = 0.0

    def __bool__(self) -> bool:
        return self.released


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewAnswer:
    """The result of `renew()`, which is true if the hold was renewed.

    Attributes:
        renewed: Whether the hold was renewed.
        lease_remaining: How many seconds of the lease were left when the node responded.
        deadline: When to consider the lock lost, as in `LockAnswer`.
        sent: When the answered attempt was sent, on the same clock as `deadline`.
    """

    renewed: bool
    lease_remaining: float
    deadline: float
    sent: float = 0.0

    def __bool__(self) -> bool:
        return self.renewed

    def remaining(self) -> float:
        """Return the seconds until `deadline`, or 0 if it has passed."""
        return max(0.0, self.deadline - now())
