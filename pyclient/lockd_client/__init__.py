"""This package is the Python client for lockd, a distributed lock service.

    from lockd_client import LockdClient

    client = LockdClient()
    with client.lock("nightly-report", ttl=30) as lock:
        ...
        lock.check()  # raises LockLost if the lock has been lost

AsyncLockdClient has the same methods for asyncio.

The public names are imported on first use. The server imports `lockd_client.proto`, and should not load the client or
install its fork hooks.
"""

import os
import sys
from importlib import import_module

TYPE_CHECKING = False  # Importing `typing` would slow the start of the renewal process.
if TYPE_CHECKING:
    from lockd_client._api.current_run import current_lock, current_run
    from lockd_client._async.threads import run_in_thread
    from lockd_client.aio_client import AsyncLockdClient
    from lockd_client.aio_locks import AsyncLock, AsyncSession
    from lockd_client.client import LockdClient
    from lockd_client.clock import now
    from lockd_client.cluster import (
        AccessToken,
        Member,
        MemberChange,
        NewToken,
        Peer,
        Problem,
        Quota,
        QuotaBound,
        Role,
        Status,
    )
    from lockd_client.errors import (
        AlreadyDone,
        AttemptsExhausted,
        CallFailed,
        ClientClosed,
        ClusterMismatch,
        Compacted,
        DeadlockError,
        HoldBusy,
        InvalidArgument,
        LimitReached,
        LockdError,
        LockLost,
        LockTimeout,
        NotOwned,
        OutcomeUnknown,
        PermissionDenied,
        RequestTooOld,
        SessionLost,
        SuccessNotRecorded,
        TooFewSlots,
        Unauthenticated,
        Unavailable,
        Unsupported,
        UpgradeRefused,
        WaitCancelled,
    )
    from lockd_client.explanations import Explanation, Passing, WaitingHolder
    from lockd_client.history import History, HistoryEntry
    from lockd_client.locks import Lock, Session
    from lockd_client.reports import BlockingOwner, Contention, HistoryGap, Outage, Refusals, Report, ReportTotals, Span
    from lockd_client.runs import CancelAnswer, Intervention, KeptOutput, PeriodicJob, RunRecord
    from lockd_client.values import (
        Asked,
        CycleLink,
        Event,
        EventKind,
        Holder,
        Leader,
        LockAnswer,
        LockInfo,
        Mode,
        Outcome,
        RenewAnswer,
        RequestId,
        SemaphoreSize,
        Slots,
        State,
        TokenCheck,
        Tree,
        UnlockAnswer,
        Waiter,
    )

__all__ = [
    "AccessToken",
    "AlreadyDone",
    "Asked",
    "AsyncLock",
    "AsyncLockdClient",
    "AsyncSession",
    "AttemptsExhausted",
    "BlockingOwner",
    "CallFailed",
    "CancelAnswer",
    "ClientClosed",
    "ClusterMismatch",
    "Compacted",
    "Contention",
    "CycleLink",
    "DeadlockError",
    "Event",
    "EventKind",
    "Explanation",
    "History",
    "HistoryEntry",
    "HistoryGap",
    "HoldBusy",
    "Holder",
    "Intervention",
    "InvalidArgument",
    "KeptOutput",
    "Leader",
    "LimitReached",
    "Lock",
    "LockAnswer",
    "LockInfo",
    "LockLost",
    "LockTimeout",
    "LockdClient",
    "LockdError",
    "Member",
    "MemberChange",
    "Mode",
    "NewToken",
    "NotOwned",
    "Outage",
    "Outcome",
    "OutcomeUnknown",
    "Passing",
    "Peer",
    "PeriodicJob",
    "PermissionDenied",
    "Problem",
    "Quota",
    "QuotaBound",
    "Refusals",
    "RenewAnswer",
    "Report",
    "ReportTotals",
    "RequestId",
    "RequestTooOld",
    "Role",
    "RunRecord",
    "SemaphoreSize",
    "Session",
    "SessionLost",
    "Slots",
    "Span",
    "State",
    "Status",
    "SuccessNotRecorded",
    "TokenCheck",
    "TooFewSlots",
    "Tree",
    "Unauthenticated",
    "Unavailable",
    "UnlockAnswer",
    "Unsupported",
    "UpgradeRefused",
    "WaitCancelled",
    "Waiter",
    "WaitingHolder",
    "current_lock",
    "current_run",
    "now",
    "run_in_thread",
]

_ELSEWHERE = {
    "_api.current_run": ("current_lock", "current_run"),
    "_async.threads": ("run_in_thread",),
    "aio_client": ("AsyncLockdClient",),
    "aio_locks": ("AsyncLock", "AsyncSession"),
    "client": ("LockdClient",),
    "clock": ("now",),
    "cluster": (
        "AccessToken",
        "Member",
        "MemberChange",
        "NewToken",
        "Peer",
        "Problem",
        "Quota",
        "QuotaBound",
        "Role",
        "Status",
    ),
    "explanations": ("Explanation", "Passing", "WaitingHolder"),
    "history": ("History", "HistoryEntry"),
    "locks": ("Lock", "Session"),
    "reports": ("BlockingOwner", "Contention", "HistoryGap", "Outage", "Refusals", "Report", "ReportTotals", "Span"),
    "runs": ("CancelAnswer", "Intervention", "KeptOutput", "PeriodicJob", "RunRecord"),
}
"""The public names that are not defined in `values` or `errors`, by their modules."""


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    home = next((module for module, names in _ELSEWHERE.items() if name in names), "values")
    module = import_module(f"lockd_client.{home}")
    return getattr(module, name, None) or getattr(import_module("lockd_client.errors"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


if sys.platform == "linux" and os.getpid() == 1:  # It may be only the workers of this process that use a client.
    import_module("lockd_client._renewal.orphans").start_collecting()
