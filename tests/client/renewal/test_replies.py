"""Checks that no reply of the renewal process makes a program believe in a lease that the cluster has ended.

The test plays that process. It runs the real renewer on the client's table, or writes replies of its own.
"""

import math
import pickle
from contextlib import ExitStack

import pytest

from lockd_client import LockdClient, LockLost, now
from lockd_client._renewal import launcher, table
from lockd_client._renewal.table import Reply
from lockd_client._renewer import Renewer
from lockd_client.clock import system_readings
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.support.eventually import eventually

pytestmark = [pytest.mark.linux, pytest.mark.usefixtures("system_clock")]

TTL = 3000


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def client(node, monkeypatch):
    monkeypatch.setattr(launcher, "launcher", None)
    monkeypatch.setattr(launcher.Launcher, "ensure_running", lambda _: None)
    with LockdClient(port=node.port) as client:
        yield client


@pytest.fixture
def renew(client):
    """Returns a function that makes a lease overdue, and runs the renewer on it. Without a lease, it renews nothing."""
    with ExitStack() as stack:
        renewers = list[Renewer]()

        def renew(*leases):
            shared = launcher.launcher
            assert shared is not None
            if not renewers:
                renewers.append(Renewer(shared.table._memory, shared._settings))
                stack.callback(renewers[0].serve, [])
            for lease in leases:
                entry = shared.table.entry(lease.listing.slot)
                overdue = entry._replace(deadline=system_readings()[0] + TTL / 3)
                shared.table.write_entry(lease.listing.slot, overdue)
            renewers[0].serve([lease.listing.slot for lease in leases])
            return [call for each in renewers[0]._clients.values() for call in each.calls.values()]

        yield renew


def held(client, name="a", **options):
    lock = client.lock(name, **options or {"ttl": TTL})
    lock.acquire()
    return lock, lock._holding.lease


def reply(lease, left, *, number=0, token=None, ago=(0, 0)):
    readings = [reading - seconds for reading, seconds in zip(system_readings(), ago, strict=True)]
    listing = lease.listing
    listing.launcher.table.write_reply(
        listing.slot, Reply(listing.serial, number, token or lease.token, left, *readings)
    )


def finished(calls):
    eventually(lambda: all(call.result is not None for call in calls))
    return [call.result for call in calls]


def test_reply_extends_a_lease(client):
    lock, lease = held(client)
    lease.deadline = now()
    reply(lease, TTL)
    assert TTL / 2 < lock.remaining() <= TTL


@pytest.mark.parametrize("ago", [(TTL, 0), (0, TTL)], ids=["suspended", "slewed"])
def test_stale_reply_counts_from_when_it_was_written_by_the_faster_clock(client, ago):
    _, lease = held(client)
    lease.deadline = now()
    reply(lease, TTL - 1, ago=ago)
    assert lease.has_expired(now())


def test_reply_does_not_revive_a_lease_whose_holder_was_told_of_its_end(client):
    lock, lease = held(client)
    lease.deadline = now()
    assert not lock.owned
    reply(lease, TTL)
    assert not lock.owned


def test_reply_for_the_earlier_lease_in_a_slot_does_not_count(client):
    first, earlier = held(client)
    slot = earlier.listing.slot
    reply(earlier, TTL)
    first.release()
    second, lease = held(client, "b")
    assert lease.listing.slot == slot
    lease.deadline = now()
    assert not second.owned


def test_half_written_reply_leaves_the_one_before_it_in_force(client):
    lock, lease = held(client)
    reply(lease, 100)
    reply(lease, TTL, number=1)
    lease.listing.launcher.table._memory[table._reply_at(lease.listing.slot, 1) + 25] ^= 1
    lease.deadline = now()
    assert 0 < lock.remaining() <= 100


def test_rejected_renewal_ends_the_lease_before_its_deadline(node, client, renew):
    lock, lease = held(client)
    node.lose(lock.token)
    finished(renew(lease))
    lease.deadline = now() + TTL / 3
    with pytest.raises(LockLost, match="refused to renew it"):
        eventually(lambda: lock.check())


def test_rejection_of_a_token_that_a_conversion_replaces_is_no_loss(client):
    lock, lease = held(client)
    lease.deadline = now() + TTL / 3
    reply(lease, 0, token=lease.token + 1)
    assert lock.owned
    lease.is_replacing = True
    reply(lease, 0, number=1)
    assert lock.owned


def test_lease_is_not_renewed_at_another_cluster_that_has_issued_the_same_token(node, client, renew):
    _, lease = held(client)
    node.cluster_id = "d" * 16
    finished(renew(lease))
    assert node.calls(lockd_pb2.RenewRequest) == []
    assert (lease.listing.renewal(now()) or (0, -math.inf))[1] == -math.inf


def test_renewal_by_a_restored_copy_does_not_count_while_the_program_has_not_moved_there(node, client, renew):
    _, lease = held(client)
    node.cluster_id, node.restored_from = "d" * 16, [node.cluster_id]
    finished(renew(lease))
    assert lease.listing.renewal(now()) is None


def test_rotated_token_reaches_the_process_even_if_its_file_has_gone(node, client, tmp_path):
    file = tmp_path / "token"
    file.write_text("a" * 40)
    with LockdClient(port=node.port, token_file=file) as rotating:
        lock, lease = held(rotating)
        file.write_text("b" * 41)
        with rotating._transport.locked_engine() as engine:
            engine.links.credentials.reload()
        file.unlink()
        lock.progress()
        shared = lease.listing.launcher
        _, settings = pickle.loads(shared._settings[shared.table.entry(lease.listing.slot).client])
        _, credentials, *_ = pickle.loads(settings)
        assert credentials.metadata == (("authorization", "Bearer " + "b" * 41),)


def report_as_taken(node, *tokens):
    node._keepalive = lambda _: lockd_pb2.KeepAliveResponse(lease_remaining_ms=1000 * TTL, taken=tokens)


def renew_session(renew, lease):
    """Makes the renewer renew a session, even if it has just done so."""
    shared, slot = lease.listing.launcher.table, lease.listing.slot
    if last := shared.reply(slot, lease.listing.serial):
        shared.write_reply(slot, last._replace(number=last.number + 1, left=1))
    finished(renew(lease))
    eventually(lambda: lease.listing.renewal(now()).deadline > now() + TTL / 2)


@pytest.fixture
def one_taken(node, client, renew):
    """Returns a lock that only the renewer knows to have been taken, another of its session, and their lease."""
    session = client.open_session(ttl=TTL)
    (taken, lease), (other, _) = held(client, session=session), held(client, "b", session=session)
    report_as_taken(node, taken.token)
    renew_session(renew, lease)
    lease.deadline = now()
    return taken, other, lease


def raises_lock_lost(call):
    with pytest.raises(LockLost):
        call()
    return True


@pytest.mark.parametrize(
    "is_lost",
    [
        lambda lock: not lock.owned,
        lambda lock: lock.remaining() == 0,
        lambda lock: raises_lock_lost(lock.check),
        lambda lock: raises_lock_lost(lock.release),
        lambda lock: lock.time_to_stop() == 0,
    ],
    ids=["owned", "remaining", "check", "release", "time_to_stop"],
)
def test_reply_for_a_session_ends_only_the_hold_that_was_taken(one_taken, is_lost):
    taken, other, _ = one_taken
    assert is_lost(taken)
    assert other.remaining() > TTL / 2


def test_hold_that_the_renewer_found_taken_is_reported_at_the_sessions_next_turn(node, client, one_taken):
    taken, other, lease = one_taken
    report_as_taken(node)
    with client._transport.locked_engine() as engine:
        engine.leases.keep(lease)
    eventually(taken.lost.is_set)
    assert taken.time_to_stop() == 0
    assert not other.lost.is_set()


def test_renewal_of_its_session_gives_a_taken_hold_no_more_time_to_stop(client, one_taken):
    taken, other, lease = one_taken
    notice = lockd_pb2.Notice(token=taken.token, session_id=lease.session_id, stop_ms=1000 * TTL)
    with client._transport.locked_engine() as engine:
        assert other._holding.is_owned  # This reads the reply before the notice.
        engine.leases.handle_notices([notice], now())
    assert taken.time_to_stop() == 0


def test_taken_hold_stays_in_the_replies_after_the_nodes_have_forgotten_it(node, renew, one_taken):
    taken, other, lease = one_taken
    report_as_taken(node, 1001)
    renew_session(renew, lease)
    assert not taken.owned
    assert other.owned


def test_session_is_not_extended_by_a_reply_that_cannot_list_its_taken_holds(node, renew, one_taken, monkeypatch):
    taken, _, lease = one_taken
    monkeypatch.setattr("lockd_client._renewer.TAKEN_MAX", 1)
    report_as_taken(node, 1001)
    listing, shared = lease.listing, lease.listing.launcher.table
    last = shared.reply(listing.slot, listing.serial)
    shared.write_reply(listing.slot, last._replace(left=1))  # This makes the next renewal due.
    renew(lease)
    eventually(lambda: shared.note(listing.slot, listing.serial).text != "no node answered")
    assert "too many" in shared.note(listing.slot, listing.serial).text
    assert listing.renewal(now()).taken == (taken._holding.token,)


def test_reply_leaves_out_the_taken_holds_that_the_program_knows_of(node, client, renew, one_taken):
    *_, lease = one_taken
    with client._transport.locked_engine() as engine:
        lease.last_taken = 1002
        engine.leases.on_keep(lease)
    report_as_taken(node, 1001, 1002, 1003)
    renew_session(renew, lease)
    assert lease.listing.renewal(now()).taken == (1003,)


def test_reply_whose_tokens_were_overwritten_does_not_count(one_taken):
    taken, _, lease = one_taken
    lease.listing.launcher.table._memory[table._RING_AT] ^= 1
    assert not taken.owned


def prepare_at(lease):
    return lease.listing.launcher.table.header.prepare_at[lease.listing.slot]


def test_process_is_asked_to_prepare_for_a_session_only_while_its_oldest_hold_lasts(client):
    session = client.open_session(ttl=TTL)
    first, lease = held(client, session=session)
    for_first = prepare_at(lease)
    second, _ = held(client, "b", session=session)
    assert prepare_at(lease) == for_first
    first.release()
    assert for_first < prepare_at(lease) < math.inf
    second.release()
    assert prepare_at(lease) == math.inf


def test_released_lock_asks_nothing_more_of_the_process(client):
    lock, lease = held(client, ttl=TTL, wait_for_release=False)
    header = lease.listing.launcher.table.header
    assert prepare_at(lease) < math.inf
    lock.release()
    used = header.slots_used
    eventually(lambda: {*header.prepare_at[:used], *header.overdue_at[:used]} == {math.inf})


def test_loss_says_that_the_process_was_not_ready_in_time(client):
    _, lease = held(client)
    header = lease.listing.launcher.table.header
    header.ready_at = math.inf
    assert "was not ready in time" in lease.explain(now() + TTL).advice
    header.ready_at = 0
    assert "suspended" in lease.explain(now() + TTL).advice


def test_loss_says_that_the_nodes_did_not_answer_the_process(node, client, renew):
    _, lease = held(client)
    node.before.append(node.hang)
    calls = renew(lease)
    assert "tried to renew it, without success (no node answered)" in lease.explain(now() + TTL).advice
    eventually(lambda: node.resume() or calls[0].result)
    eventually(lambda: "suspended" in lease.explain(now() + TTL).advice)


def test_renewal_is_not_retried_once_its_lock_is_released(node, client, renew):
    (_, released), (_, kept) = held(client), held(client, "b")
    node.before.append(node.hang)  # The second renewal waits behind the first.
    first, second = renew(released, kept)
    eventually(lambda: not node.before)
    assert renew(kept) == [second]
    assert first.result is not None


def test_lease_that_its_program_does_not_renew_is_not_listed(client):
    _, lease = held(client, ttl=TTL, auto_renew=False)
    assert lease.listing is None
