"""Plants single faults in the leases and retries of the real Python client."""

import contextlib
from typing import Any
from unittest.mock import patch

from lockd_client import ClientClosed, clock
from lockd_client._engine.engine import Engine
from lockd_client._engine.operation import Answer, Operation
from tests.suites.simulation.mutants_of_rules import Off


@contextlib.contextmanager
def a_lease_counts_from_the_answer() -> Off:
    """A lease is counted from when the answer arrived, instead of from when the request was sent."""
    finish = Engine._finish

    def later(self: Engine, operation: Operation, result: Any, time: float) -> None:
        finish(self, operation, Answer(result.message, time) if isinstance(result, Answer) else result, time)

    with patch.object(Engine, "_finish", later):
        yield


@contextlib.contextmanager
def clock_drift_is_ignored() -> Off:
    """A lease is shortened only by the fixed margin, as if all clocks ran at the same rate."""
    with patch.object(clock, "CLOCK_RATE_BOUND", 0.0):
        yield


@contextlib.contextmanager
def a_retry_gets_a_new_id() -> Off:
    """A call is retried with a new request id, so that it can take effect twice."""
    retry = Engine._retry

    def afresh(self: Engine, operation: Operation, time: float, not_before: float) -> None:
        operation.request, operation.attempts = None, 0
        retry(self, operation, time, not_before)

    with patch.object(Engine, "_retry", afresh):
        yield


@contextlib.contextmanager
def an_abandoned_request_is_not_cancelled() -> Off:
    """A request whose caller has stopped waiting stays in the cluster, which may still grant it."""
    with patch.object(Engine, "_undo", lambda *_: None):
        yield


@contextlib.contextmanager
def a_release_is_not_retried() -> Off:
    """A release that nobody waits for is dropped after its first failed attempt."""
    retry = Engine._retry

    def forgetful(self: Engine, operation: Operation, time: float, not_before: float) -> None:
        if operation in self.releases:
            self._finish(operation, ClientClosed(), time)
        else:
            retry(self, operation, time, not_before)

    with patch.object(Engine, "_retry", forgetful):
        yield


CLIENT = {
    "lease-from-answer": (a_lease_counts_from_the_answer, 3),
    "drift-ignored": (clock_drift_is_ignored, 3),
    "retry-gets-new-id": (a_retry_gets_a_new_id, 3),
    "abandoned-not-cancelled": (an_abandoned_request_is_not_cancelled, 3),
    "release-not-retried": (a_release_is_not_retried, 3),
}
"""These mutants are merged into MUTANTS in mutants.py."""
