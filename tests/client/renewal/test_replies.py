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
    monkeypatch.setattr(launcher.Launcher, "attend", lambda _: None)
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
                stack.callback(renewers[0].renew, [])
            for lease in leases:
                entry = shared.table.entry(lease.listing.slot)
                overdue = entry._replace(deadline=system_readings()[0] + TTL / 3)
                shared.table.write_entry(lease.listing.slot, overdue, 0)
            renewers[0].renew([lease.listing.slot for lease in leases])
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
        _, credentials, *_ = pickle.loads(shared._settings[shared.table.entry(lease.listing.slot).client])
        assert credentials.metadata == (("authorization", "Bearer " + "b" * 41),)


def test_session_is_not_extended_while_the_program_has_not_heard_of_a_hold_that_was_taken(node, client, renew):
    lock, lease = held(client, session=client.open_session(ttl=TTL))
    node._keepalive = lambda _: lockd_pb2.KeepAliveResponse(lease_remaining_ms=1000 * TTL, taken=[lock.token])
    finished(renew(lease))
    with client._transport.locked_engine() as engine:
        assert lease.listing.renewal(now()) is None
        lease.next_renewal = now()
        engine.leases.keep(lease)
    eventually(lambda: lease.last_taken)
    finished(renew(lease))
    assert eventually(lambda: lease.listing.renewal(now()))[1] > now()


def test_renewal_is_not_retried_once_its_lock_is_released(node, client, renew):
    (_, released), (_, kept) = held(client), held(client, "b")
    node.before.extend([node.hang, node.hang])
    first, second = renew(released, kept)
    eventually(lambda: not node.before)
    assert renew(kept) == [second]
    assert first.result is not None


def test_lease_that_its_program_does_not_renew_is_not_listed(client):
    _, lease = held(client, ttl=TTL, auto_renew=False)
    assert lease.listing is None
