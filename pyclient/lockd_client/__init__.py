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
    from lockd_client.history import History, HistoryEntry
    from lockd_client.locks import Lock, Session
    from lockd_client.reports import BlockingOwner, Contention, HistoryGap, Outage, Refusals, Report, ReportTotals, Span
    from lockd_client.runs import CancelAnswer, Intervention, PeriodicJob, RunRecord
    from lockd_client.values import (
        AccessToken,
        Asked,
        CycleLink,
        Event,
        EventKind,
        Explanation,
        Holder,
        Leader,
        LockAnswer,
        LockInfo,
        Member,
        MemberChange,
        Mode,
        NewToken,
        Outcome,
        Passing,
        Peer,
        Problem,
        Quota,
        QuotaBound,
        RenewAnswer,
        RequestId,
        Role,
        SemaphoreSize,
        Slots,
        State,
        Status,
        TokenCheck,
        Tree,
        UnlockAnswer,
        Waiter,
        WaitingHolder,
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
    "AsyncLock": "aio_locks",
    "AsyncLockdClient": "aio_client",
    "AsyncSession": "aio_locks",
    "BlockingOwner": "reports",
    "Contention": "reports",
    "HistoryGap": "reports",
    "Outage": "reports",
    "Refusals": "reports",
    "History": "history",
    "HistoryEntry": "history",
    "Lock": "locks",
    "LockdClient": "client",
    "CancelAnswer": "runs",
    "Intervention": "runs",
    "PeriodicJob": "runs",
    "Report": "reports",
    "ReportTotals": "reports",
    "RunRecord": "runs",
    "Session": "locks",
    "Span": "reports",
    "current_lock": "_api.current_run",
    "current_run": "_api.current_run",
    "now": "clock",
    "run_in_thread": "_async.threads",
}
"""The module of each public name that is not defined in `values` or `errors`."""


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = import_module(f"lockd_client.{_ELSEWHERE.get(name, 'values')}")
    return getattr(module, name, None) or getattr(import_module("lockd_client.errors"), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


if sys.platform == "linux" and os.getpid() == 1:  # It may be only the workers of this process that use a client.
    import_module("lockd_client._renewal.orphans").start_collecting()
