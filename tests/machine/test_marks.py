"""Tests how a client's acknowledgements are stored in its mark, and which request records they delete."""

import pytest

from lockd.machine.commands import Answered
from lockd.machine.constants import RECORD_KEEP_MS
from lockd.machine.outcomes import Cancelled, Granted, Queued, Refusal, Released
from tests.machine.driver import (
    again,
    cancel,
    client_key,
    free_key,
    granted,
    lock,
    open_session,
    request,
    unlock,
    withdraw,
)


def asked(sequence, *, below=None, ranges=(), client=1):
    """Builds a client's request with its acknowledgements. With `below=None` it acknowledges nothing."""
    answered = None if below is None else Answered(below, ranges)
    return request(client_key(sequence, client=client), answered=answered)


def on_record(machine, client=1):
    return [key.sequence for key in machine.state.records if key.client == client.to_bytes(16, "big")]


@pytest.fixture
def five(machine):
    """Returns a machine that has answered sequence numbers 0 to 4."""
    for sequence in range(5):
        machine.run(lock(f"{sequence}", req=asked(sequence)))
    return machine


def mark(machine, client=1):
    return next(mark.answered for mark in machine.state.marks.values() if mark.client == client.to_bytes(16, "big"))


def test_deduplication_records_are_deleted_once_the_client_acknowledges_the_responses(five):
    five.run(lock("jobs", req=asked(9, below=3)))
    assert on_record(five) == [3, 4, 9]


def test_server_forgets_requests_whose_responses_the_client_has_acknowledged(five):
    five.run(lock("jobs", req=asked(9, below=1, ranges=((2, 3),))))
    assert on_record(five) == [1, 4, 9]


def test_lock_request_cannot_be_retried_after_the_client_has_acknowledged_its_response(five):
    five.run(lock("jobs", req=asked(9, below=1, ranges=((3, 3),))))
    for sequence, outcome in ((0, Refusal.ANSWERED), (3, Refusal.ANSWERED), (2, Granted(3, 0))):
        assert five.run(lock(f"{sequence}", req=asked(sequence))) == outcome
    assert five.tokens("0") == [1]


@pytest.mark.parametrize("make", [unlock, lambda token, *, req: open_session(req=req)], ids=["release", "open session"])
def test_unlock_and_open_session_refuse_a_request_id_whose_response_the_client_acknowledged(five, make):
    assert five.run(make(1, req=asked(0, below=1))) is Refusal.ANSWERED
    assert five.tokens("0") == [1]


def test_lock_request_is_refused_if_it_claims_that_its_own_response_was_already_received(five):
    assert five.run(lock("jobs", req=asked(9, below=10))) is Refusal.ANSWERED
    assert five.tokens("jobs") == []


def test_acknowledged_request_id_stays_unusable_after_an_older_acknowledgement_arrives(five):
    five.run(lock("jobs", req=asked(9, below=3)))
    five.run(lock("mail", req=asked(10, below=1)))
    assert mark(five) == Answered(3)
    assert five.run(lock("2", req=asked(2))) is Refusal.ANSWERED


def test_adjacent_ranges_of_request_ids_acknowledged_by_a_client_are_merged(machine):
    said = [(0, ((2, 3),)), (0, ((5, 5),)), (1, ()), (0, ((4, 4), (9, 9))), (2, ((7, 8),))]
    marks = []
    for sequence, (below, ranges) in enumerate(said, start=20):
        machine.run(lock("jobs", req=asked(sequence, below=below, ranges=ranges)))
        marks.append(mark(machine))
    assert marks == [
        Answered(0, ((2, 3),)),
        Answered(0, ((2, 3), (5, 5))),
        Answered(1, ((2, 3), (5, 5))),
        Answered(1, ((2, 5), (9, 9))),
        Answered(6, ((7, 9),)),
    ]


def test_server_keeps_cached_responses_if_the_client_acknowledges_them_in_too_many_ranges(five, monkeypatch):
    """Only the mark's lower bound advances, and the records in the extra ranges stay."""
    monkeypatch.setattr("lockd.machine.dedup.MARK_RANGES_MAX", 1)
    five.run(lock("jobs", req=asked(9, below=1, ranges=((2, 2), (4, 4)))))
    assert mark(five) == Answered(1)
    assert on_record(five) == [1, 2, 3, 4, 9]
    five.run(lock("mail", req=asked(10, below=4)))
    assert on_record(five) == [4, 9, 10]


def test_acknowledging_a_huge_range_of_request_ids_deletes_their_records_without_hanging(five):
    five.run(lock("jobs", req=asked(2**63, below=2**62)))
    assert on_record(five) == [2**63]


def test_client_acknowledging_its_responses_does_not_delete_another_clients_cached_responses(five):
    five.run(lock("jobs", req=asked(9, below=5, client=2)))
    assert on_record(five) == [0, 1, 2, 3, 4]
    assert five.run(lock("0", req=asked(0))) == Granted(1, 0)


def test_request_with_a_custom_id_can_be_retried_after_other_responses_are_acknowledged(five):
    free = request(free_key(b"free"))
    ask = lock("jobs", req=free)
    five.run(ask)
    five.run(lock("mail", req=asked(9, below=100)))
    assert granted(five.run(again(ask)))


def test_waiter_gets_the_lock_even_if_its_client_wrongly_reports_the_request_as_answered(machine):
    """A client that acknowledges a waiting request is faulty. The request keeps waiting, and later attempts are
    refused.
    """
    token = machine.hold("jobs")
    ask = lock("jobs", wait_ms=-1, req=asked(1))
    machine.run(ask)
    machine.run(lock("mail", req=asked(2, below=2)))
    assert machine.waits(ask)
    assert machine.run(again(ask)) is Refusal.ANSWERED
    assert machine.run(cancel(ask)) is Refusal.ANSWERED
    machine.run(unlock(token))
    assert granted(machine.last_answer(ask))


def test_lock_request_cannot_be_cancelled_after_the_client_has_acknowledged_its_response(five):
    five.run(lock("jobs", req=asked(9, below=1)))
    assert five.run(cancel(client_key(0))) is Refusal.ANSWERED
    assert five.run(cancel(client_key(1))) == Cancelled()
    assert five.tokens("0") == [1]


def test_disconnect_does_not_release_a_lock_whose_grant_the_client_has_acknowledged(machine):
    ask = lock("jobs", req=asked(0))
    machine.run(ask)
    machine.run(lock("mail", req=asked(1, below=1)))
    machine.run(withdraw(ask))
    assert machine.tokens("jobs") == [1]


def test_client_acknowledgements_are_forgotten_one_retention_period_after_its_last_request(machine):
    machine.run(lock("jobs", req=asked(0, below=1)))
    machine.run(lock("jobs", req=asked(5, below=1)), at=1_000)
    machine.entry(at=1_000 + RECORD_KEEP_MS)
    assert len(machine.state.marks) == 1
    machine.entry(at=1_001 + RECORD_KEEP_MS)
    assert machine.state.marks == {}


def test_acknowledgement_sent_with_a_retried_refused_or_queued_request_frees_cached_responses(five):
    """The acknowledgements count whether the request is a retry, is refused as too old, or waits."""
    five.run(lock("3", req=asked(3, below=1)))
    assert on_record(five) == [1, 2, 3, 4]
    five.entry(at=1_000)
    too_old = request(client_key(9), not_after_ms=999, answered=Answered(2))
    assert five.run(unlock(1, req=too_old)) is Refusal.TOO_OLD
    assert on_record(five) == [2, 3, 4]
    assert five.run(lock("4", wait_ms=-1, req=asked(10, below=3))) == Queued(0)
    assert on_record(five) == [3, 4, 10]


def test_hold_can_be_released_after_its_request_record_is_dropped(five):
    five.run(lock("jobs", req=asked(9, below=5)))
    assert five.run(unlock(1)) == Released(1)
