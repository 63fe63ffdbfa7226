"""Switches off the rules that keep a busy lock moving, and that leave no hold to a failed call."""

import contextlib
from unittest.mock import patch

from lockd.machine import locking, transaction
from lockd.machine.constants import VERSION
from lockd.raft.pending_calls import PendingCalls
from tests.suites.simulation.mutants_of_rules import Off


@contextlib.contextmanager
def an_offered_waiter_times_out() -> Off:
    """A wait can time out between the offer and its claim, as in machine version 11."""
    with patch.object(transaction, "BUSY_LOCKS", VERSION + 1):
        yield


@contextlib.contextmanager
def a_session_keeps_an_undelivered_grant() -> Off:
    """A grant in a session is never withdrawn, as in machine version 11."""
    with patch.object(locking, "SESSION_WITHDRAWALS", VERSION + 1):
        yield


@contextlib.contextmanager
def a_waiter_stays_until_its_deadline() -> Off:
    """A waiter stays in its queue when a grant can no longer reach its caller."""
    with patch.object(PendingCalls, "_leave", lambda *_: None):
        yield


WAITS = {
    "offer-times-out": (an_offered_waiter_times_out, 3),
    "session-keeps-failed-call": (a_session_keeps_an_undelivered_grant, 3),
    "waiter-stays-to-deadline": (a_waiter_stays_until_its_deadline, 3),
}
"""These mutants are merged into MUTANTS in mutants.py."""
