"""Records the outcome of a run, and keeps trying for as long as its lease lasts."""

import logging
import math

from lockd_client._holds.lock_state import LockState
from lockd_client._rpc import methods, runs
from lockd_client._rpc.calls import Call, Flow, OnAbandon
from lockd_client._rpc.retry_window import RetryWindow
from lockd_client._runtime.callback_exits import means_success
from lockd_client._runtime.frameworks import is_click_exit
from lockd_client.clock import now
from lockd_client.errors import (
    LockdError,
    LockLost,
    NotOwned,
    OutcomeUnknown,
    PermissionDenied,
    RequestTooOld,
    SuccessNotRecorded,
    Unauthenticated,
    Unavailable,
)
from lockd_client.proto import lockd_pb2
from lockd_client.values import RequestId, State

RETRY_WITHOUT_TTL_S = 60.0
"""A hold without a TTL has no lease to limit the tries to record its outcome, so they end after this long."""
_DENIED = (PermissionDenied, Unauthenticated)


class RecordingLockState(LockState):
    """The state of a lock object whose hold may have a run record, from its own key or from a ticket."""

    def fail_clean_exit(self, error: BaseException | None) -> None:
        """Changes the code of `sys.exit(0)` or click's `ctx.exit(0)` to 1 in a run, so that it agrees with the record.

        It cannot count as a success, because many programs call it from a signal handler to abandon their work.
        A forked child does not end its parent's run, so it keeps its code.
        """
        run, lease = self.run, self.lease
        if error is None or not run or not lease or lease.is_inherited:
            return
        if isinstance(error, SystemExit):
            call, attribute = "sys.exit(0)", "code"
        elif is_click_exit(error):
            call, attribute = "ctx.exit(0)", "exit_code"
        else:
            return
        if means_success(getattr(error, attribute)):
            setattr(error, attribute, 1)
            logging.getLogger("lockd_client").error(
                "The run of %r ended with %s, so it is not recorded as done and exits with 1. If the work is "
                "finished, return instead, and exit after the lock is released.",
                run.name,
                call,
            )

    def release_succeeded(self, *, wait: bool = True) -> Flow[None]:
        """Releases the lock and records the success of its run, if it has one, or raises SuccessNotRecorded."""
        run = self.run
        if run is None:
            yield from self.release(wait=wait)
            return
        try:
            yield from self._record_success()
        except NotOwned:
            raise
        except LockdError as error:
            is_lost = isinstance(error, LockLost)
            why = error.last_error or str(error)
            if isinstance(error, LockLost):
                why = f"The lock {run.name!r} was lost first. {error._why_lost}".rstrip()
            reason = "" if is_lost or isinstance(error, _DENIED) else OutcomeUnknown.default_reason
            raise SuccessNotRecorded(why, reason=reason, endpoints=error.endpoints) from error

    def record_final_error(self) -> Flow[bool]:
        """Records that the run has raised an exception, and must not be repeated. Returns False if the hold ended."""
        retry_window = RetryWindow(now() + _retry_time(self.remaining()))
        return retry_window.apply_to(runs.record_failure(self.token, "error", 0, is_final=True))

    def _record_success(self) -> Flow[None]:
        """Sends the release, and retries it for the rest of the lease. It continues in the background after that.

        A hold that the client considers lost records nothing, because the work may have stopped early for that reason.
        """
        with self.driver.locked_engine() as engine:
            lease, token, names, lease_end = self.lease, self.token, self._names(), now() + self.remaining()
            is_held = self.state() not in (None, State.LOST) and self.replacement is None
            if is_held:
                self._forget(engine)
        if lease is None or not is_held:
            yield from self.release()
            raise self.lost_error(token, names)
        try:
            is_recorded = yield from _send_success(token, lease.opened, lease_end)
        except _DENIED:
            raise
        except LockdError:
            call = _success(token, None).issued_at(lease.opened)
            call.is_idempotent = True
            self.in_background(call)
            raise
        if not is_recorded:
            raise self.lost_error(token, names)


def _send_success(token: int, opened: float, lease_end: float) -> Flow[bool]:
    """Sends the release that records a success, until the lease ends. Returns False if the hold had ended before.

    Retries keep their request id while it is valid, because with a new one, a success that is already recorded looks
    like a lost lock.
    """
    request = None
    timeout = None
    has_new_id = False
    while True:
        try:
            is_recorded: bool = yield _success(token, request, timeout).issued_at(opened)
            break
        except (OutcomeUnknown, Unavailable, RequestTooOld) as error:
            if timeout is None:
                lease_end = now() + _retry_time(lease_end - now())
            elif not isinstance(error, RequestTooOld):
                raise
            timeout = lease_end - now()
            if timeout < 1:
                raise
            request = error.request if isinstance(error, OutcomeUnknown) else None
            has_new_id |= isinstance(error, RequestTooOld)
    if has_new_id and not is_recorded:
        raise OutcomeUnknown("The hold has ended, and the cluster no longer remembers whether this release ended it.")
    return is_recorded


def _retry_time(lease_remaining: float) -> float:
    return RETRY_WITHOUT_TTL_S if lease_remaining == math.inf else lease_remaining


def _success(token: int, request: RequestId | None, timeout: float | None = None) -> Call[bool]:
    """Returns the release that records a success. Its result says whether it did."""
    return Call(
        methods.UNLOCK,
        lockd_pb2.UnlockRequest(token=token, succeeded=True),
        lambda answer, _: bool(answer.HasField("run")),
        request=request,
        timeout=timeout,
        on_abandon=OnAbandon.FINISH,
    )
