"""Tests that a token reaches only the hold that it is meant for, and that a hold is followed when its token changes."""

import pytest

from lockd_client import LockLost, now
from lockd_client._rpc import asks
from lockd_client.proto.lockd_pb2 import NOT_HELD, RENEWED
from tests.client.modes.faults import Faults, renew_now
from tests.support.eventually import TIMEOUT_S, eventually


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    "options", [{}, {"ttl": 0}, {"reentrant": True}, {"at_least": 5}, {"independent": True}, {"auto_renew": False}]
)
def test_another_client_cannot_use_the_fencing_token_to_take_over_a_lock_that_is_in_use(client, other, options):
    with client.lock("billing", **options) as lock:
        with pytest.raises(LockLost, match="in use"):
            other.take_over(lock.token).acquire()
        assert client.check_token("billing", lock.token)


def test_take_over_fails_for_a_frozen_prefix_or_a_lock_that_was_already_taken_over(client, other):
    with client.take_over(client.try_lock("a", ttl=60).token) as received:
        for token in received.token, client.freeze("db/", reason="disk swap"):
            with pytest.raises(LockLost):
                other.take_over(token).acquire()


def test_handover_ticket_for_another_lock_is_refused_and_stays_valid(client, other):
    with client.lock("billing") as lock:
        ticket = lock.detach(600)
    with pytest.raises(LockLost, match="does not hold 'export/7'") as refused:
        other.take_over(ticket, name="export/7").acquire()
    assert refused.value.reason == "INVALID_TICKET"
    assert other.take_over(ticket, name="billing").acquire()


def test_token_from_try_lock_is_invalid_after_the_cluster_is_replaced(lockd_server, client):
    token = client.try_lock("a", ttl=60).token
    lockd_server.advance(1)
    with client._transport.locked_engine() as engine:
        engine._replaced_at = now()
    assert not any([client.renew(token, 60), client.convert(token, ["b"]), client.unlock(token)])
    assert client.check_token("a", token)


def test_lease_renewal_refused_during_a_lock_conversion_is_retried_by_the_next_conversion(client, in_thread):
    faults = Faults(client)
    with client.lock("part/0") as lock:
        faults.withholding.add("convert")
        converting = in_thread(lock.convert, ["part/1"])
        eventually(lambda: faults.responses("convert"))
        renew_now(lock)
        eventually(lambda: lock._holding.lease.used_replaced_token)
        lock._holding.lease.is_renewing = True  # The background thread loses the race against the next conversion.
        faults.deliver()
        assert converting.result(TIMEOUT_S)
        assert lock.convert(["part/2"])
        assert [response.outcome for response in faults.responses("renew")] == [NOT_HELD, RENEWED]


@pytest.mark.slow
def test_request_to_release_a_lock_reaches_a_holder_that_keeps_upgrading_and_downgrading_it(client, other, monkeypatch):
    def convert_and_ask(*arguments):
        assert lock.convert([("index", not lock.names[0][1])])
        return ask_hold(*arguments)

    ask_hold = asks.ask_hold
    monkeypatch.setattr(asks, "ask_hold", convert_and_ask)
    with client.lock("index") as lock:
        assert len(other.ask("index", reason="deploy")) == 1
        assert client.check_token("index", lock.token).asked.reason == "deploy"
