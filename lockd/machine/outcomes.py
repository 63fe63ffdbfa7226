"""What the machine answers: values, one class for each way a command can end."""

from enum import Enum

from msgspec import Struct

from lockd.machine.commands import Call, Counted, Key, Kind, Mode, Role, Want
from lockd.machine.tables import Hold, Waiter
from lockd.machine.tables import Link as Link


class Holder(Struct, frozen=True, gc=False, kw_only=True):
    """One hold of one name, as others may see it."""

    name: str
    mode: Mode
    token: int
    owner: str
    session: int
    agent: str
    acquired_ms: int
    ttl_ms: int
    lease_remaining_ms: int
    reason: str
    metadata: tuple[tuple[str, str], ...]
    count: int
    """How often it was acquired, re-entrantly, and not yet released."""
    names: int
    """How many locks its grant spans."""
    identity: str = ""
    """Who took it; empty where nobody is asked who they are."""


class Waiting(Struct, frozen=True, gc=False, kw_only=True):
    """One waiter for one name. position: how many wait for this name before it."""

    name: str
    mode: Mode
    position: int
    owner: str
    session: int
    agent: str
    since_ms: int
    until_ms: int
    """0: for as long as its session, or its call, lives."""
    reason: str
    metadata: tuple[tuple[str, str], ...]
    identity: str = ""


class Conflict(Struct, frozen=True, gc=False):
    """What is in a request's way: at most HOLDERS_SHOWN holds, how many wait, and a lock delay."""

    holders: tuple[Holder, ...] = ()
    waiters: int = 0
    delayed_until_ms: int = 0


# -- of Acquire


class Granted(Struct, frozen=True, gc=False):
    token: int
    lease_remaining_ms: int
    waited_ms: int = 0
    """Cluster time between the entry that took this attempt in and the one that granted."""
    count: int = 1


class Queued(Struct, frozen=True, gc=False):
    """Not the end: the call is parked. position: how many places, over all its names, are before its own."""

    position: int
    unchecked: bool = False
    """The search for a deadlock went over its bound, and the wait was admitted."""


class HeldByOther(Struct, frozen=True, gc=False):
    conflict: Conflict


class TimedOut(Struct, frozen=True, gc=False):
    conflict: Conflict


class Deadlock(Struct, frozen=True, gc=False):
    """The wait would have closed this cycle. The first link is the request's own."""

    cycle: tuple[Link, ...]


class UpgradeRefused(Struct, frozen=True, gc=False):
    """The agent holds the lock SHARED and asked, re-entrantly, for EXCLUSIVE."""

    token: int


class SessionEnded(Struct, frozen=True, gc=False):
    """The session does not exist, is the caller's no more, or has begun to end."""


class Withdrawn(Struct, frozen=True, gc=False):
    """The wait ended with the call, or with the node that parked it."""


class Cancelled(Struct, frozen=True, gc=False):
    """Of Cancel: the request holds nothing and never will. Of Acquire: it was cancelled."""


class Superseded(Struct, frozen=True, gc=False):
    """A later attempt of the same request took this call's place, or was there before it."""


class Lost(Struct, frozen=True, gc=False):
    """The request was granted once; the hold has ended since."""

    token: int


# -- of the others


class Released(Struct, frozen=True, gc=False):
    token: int
    count: int = 0
    """What is left of a re-entrant hold; 0: it is free."""


class NotHeld(Struct, frozen=True, gc=False):
    """Nothing was changed."""

    holders: tuple[Holder, ...] = ()


class Renewed(Struct, frozen=True, gc=False):
    lease_remaining_ms: int


class Opened(Struct, frozen=True, gc=False):
    session: int
    lease_remaining_ms: int
    ttl_ms: int


class Kept(Struct, frozen=True, gc=False):
    lease_remaining_ms: int


class Closed(Struct, frozen=True, gc=False):
    """The session is gone, and all that it held."""


class LockState(Struct, frozen=True, gc=False):
    """holders and waiters: at most as many as were asked for; the counts are whole."""

    holders: tuple[Holder, ...] = ()
    waiters: tuple[Waiting, ...] = ()
    holders_count: int = 0
    waiters_count: int = 0
    delayed_until_ms: int = 0


class Page(Struct, frozen=True, gc=False):
    holders: tuple[Holder, ...]
    waiters: tuple[Waiting, ...] = ()
    next: str = ""
    """Where the next page begins: after this name. Empty: there is none."""


class TokenState(Struct, frozen=True, gc=False):
    is_current: bool
    holders: tuple[Holder, ...] = ()


class Registered(Struct, frozen=True, gc=False):
    """One page of entries, as (id, name)."""

    kind: Kind
    entries: tuple[tuple[int, str], ...]
    next: int = 0
    """After which id the next page begins; 0: there is none."""


class Unregistered(Struct, frozen=True, gc=False):
    """found: whether there was such an entry. in_use: it is referred to and stays."""

    found: bool
    in_use: bool = False


class CredentialCreated(Struct, frozen=True, gc=False):
    id: int


class CredentialRevoked(Struct, frozen=True, gc=False):
    """found: whether there was such a one."""

    found: bool


class CredentialShown(Struct, frozen=True, gc=False, kw_only=True):
    """Without its hash."""

    id: int
    name: str
    role: Role
    prefixes: tuple[str, ...]
    created_ms: int
    created_by: str


class Credentials(Struct, frozen=True, gc=False):
    """One page. next: after which id the next one begins; 0: there is none."""

    shown: tuple[CredentialShown, ...]
    next: int = 0


class Passed(Struct, frozen=True, gc=False):
    """A barrier's answer, a withdrawal's, and that of a node's lease."""


class MemberChanged(Struct, frozen=True, gc=False):
    refused: str = ""
    """Why it was not. Empty: it was."""
    is_passing: bool = False
    """It may be done a moment later."""


class Used(Struct, frozen=True, gc=False):
    """One bound of a quota, and its use. prefix, identity: one of the two is empty."""

    prefix: str
    identity: str
    counts: Counted
    most: int
    used: int


class OverQuota(Struct, frozen=True, gc=False):
    """Of Acquire and OpenSession: this bound leaves no room for it, or not enough. Nothing was done."""

    bound: Used


class QuotaSet(Struct, frozen=True, gc=False):
    """was_there: whether there was one before. bounds: what holds now; none: there is no quota."""

    was_there: bool
    bounds: tuple[Used, ...]


class Quotas(Struct, frozen=True, gc=False):
    bounds: tuple[Used, ...]


class Refusal(Enum):
    """Nothing was done and nothing was recorded."""

    STALE_EPOCH = "the entry belongs to a deposed leader; ask the present one"
    STALE_NODE = "the node's lease has ended; it opens another and asks again"
    TOO_OLD = "the request's not_after_ms has passed and its id is not on record"
    ANSWERED = "the client has said that it has this request's answer"
    ID_REUSED = "another request was made under this id"
    NO_LEASE = "the hold has no lease: it is held until it is released"
    IN_SESSION = "the hold lives as long as its session: keep the session alive"
    SECRET_IN_USE = "another credential has this secret"  # noqa: S105  # a reason, no password
    UNKNOWN_CALLER = "the leader does not know the caller (any more)"
    DENIED = "the caller may not do this"
    TOO_MANY_QUOTAS = "there are 1000 quotas, which is the most; remove one of them first"


Outcome = (
    Granted
    | Queued
    | HeldByOther
    | TimedOut
    | Deadlock
    | UpgradeRefused
    | SessionEnded
    | Withdrawn
    | Cancelled
    | Superseded
    | Lost
    | Released
    | NotHeld
    | Renewed
    | Opened
    | Kept
    | Closed
    | LockState
    | Page
    | TokenState
    | Registered
    | Unregistered
    | CredentialCreated
    | CredentialRevoked
    | Credentials
    | Passed
    | MemberChanged
    | OverQuota
    | QuotaSet
    | Quotas
    | Refusal
)


class Answer(Struct, frozen=True, gc=False):
    call: Call
    outcome: Outcome
    key: Key | None = None
    """Of an Acquire's answer: what a node names where nobody waits for that call any more."""


class What(Enum):
    """What happened to a lock. The values are those that watchers read."""

    GRANTED = "granted"
    RELEASED = "released"
    EXPIRED = "expired"
    BROKEN = "broken"
    WAITING = "waiting"
    LEFT = "left"
    """A waiter, without a grant."""
    DELAY_ENDED = "delay ended"

    __hash__ = object.__hash__  # Enum's own runs in Python


class Event(Struct, frozen=True, gc=False):
    """revision: one number over all events of the cluster, rising by one."""

    revision: int
    what: What
    wants: tuple[Want, ...]
    clock_ms: int
    token: int = 0
    owner: str = ""
    session: int = 0
    reason: str = ""
    """Why a waiter left, or why a hold was broken."""
    by: str = ""
    """Who broke it, by their own label."""
    by_identity: str = ""
    """And who they are."""
    by_credential: str = ""
    since_ms: int = 0
    """Of a grant, and of a waiter that left: when the wait began. Of a hold that ended: when it was granted."""


class Ended(Struct, frozen=True, gc=False):
    """A hold, or a wait without a grant, as it was when it ended."""

    row: Hold | Waiter
    event: Event
    with_session: bool


class Applied(Struct, frozen=True, gc=False):
    """What one entry did."""

    answers: tuple[Answer, ...] = ()
    events: tuple[Event, ...] = ()
    ended: tuple[Ended, ...] = ()
