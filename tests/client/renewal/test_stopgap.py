"""Checks that the renewal process keeps locks while it is importing the client, and only those that it should."""

import math
import shutil
import signal
import socket
from pathlib import Path

import grpc
import pytest

import lockd_client
from lockd_client import LockdClient, now
from lockd_client._renewal import launcher, stopgap
from lockd_client.clock import system_readings
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.client.renewal.holders import holder
from tests.support.cluster import running
from tests.support.eventually import eventually, sleep_in_real_time

pytestmark = pytest.mark.linux

TTL = 3000
ENDLESS_IMPORT = """
import importlib.util, time
while not importlib.util.find_spec("missing"):
    time.sleep(0.05)
"""


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def no_process(monkeypatch, system_clock):
    monkeypatch.setattr(launcher, "launcher", None)
    monkeypatch.setattr(launcher.Launcher, "ensure_running", lambda _: None)
    monkeypatch.setattr(stopgap, "PAUSE_S", 0)
    monkeypatch.setattr(stopgap, "SILENCE_S", TTL)


@pytest.fixture
def client(node, no_process):
    with LockdClient(port=node.port) as client:
        yield client


@pytest.fixture(scope="module")
def tls_cluster(tmp_path_factory):
    with running(tmp_path_factory.mktemp("cluster"), size=1, tls="required") as cluster:
        yield cluster


def held(client, name="a", **options):
    lock = client.lock(name, **options or {"ttl": TTL})
    lock.acquire()
    return lock, lock._holding.lease


def take_turns(*leases, turns=1, **changes):
    """Makes leases overdue and lets a stopgap serve them. Returns the seconds that its replies give each."""
    shared, slots = leases[0].listing.launcher, [lease.listing.slot for lease in leases]
    for slot in slots:
        entry = shared.table.entry(slot)._replace(deadline=system_readings()[0] + TTL / 3)
        shared.table.write_entry(slot, entry._replace(**changes))
    finder = stopgap.Stopgap(shared.table._memory, shared._settings, lambda: slots)
    for _ in range(turns):
        finder.find_spec("any")
    return [renewal and renewal.deadline - now() for renewal in (lease.listing.renewal(now()) for lease in leases)]


def test_stopgap_renews_each_lock_and_session_once(node, client):
    leases = held(client)[1], held(client, "b", session=client.open_session(ttl=TTL))[1]
    assert all(TTL / 2 < left < TTL for left in take_turns(*leases, turns=4))
    assert [call.ttl_ms for call in node.calls(lockd_pb2.RenewRequest)] == [1000 * TTL]
    assert len(node.calls(lockd_pb2.KeepAliveRequest)) == 1


def test_stopgap_moves_on_from_a_node_that_fails_and_from_a_hold_that_has_ended(node, no_process):
    with FakeNode(2, state=node.state) as other, LockdClient(endpoints=[node.endpoint, other.endpoint]) as client:
        (_, ended), (_, healthy) = held(client), held(client, "b")
        del node.holds["a"]
        node.before.extend([Fail(grpc.StatusCode.UNAVAILABLE)] * 2)
        first, second = take_turns(ended, healthy, turns=4)
        assert first is None
        assert second > TTL / 2
        assert not node.before


def test_stopgap_leaves_a_session_that_has_lost_a_hold_to_the_client(node, client):
    lock, lease = held(client, session=client.open_session(ttl=TTL))
    node._keepalive = lambda _: lockd_pb2.KeepAliveResponse(lease_remaining_ms=1000 * TTL, taken=[7, lock.token])
    assert take_turns(lease) == [None]
    assert take_turns(lease, token=7) == [None]
    assert take_turns(lease, token=lock.token)[0] > TTL / 2


@pytest.mark.parametrize("changes", [{"progress_ends": 0}, {"deadline": 0}, {"request_sequence": 1}], ids=str)
def test_stopgap_renews_no_hung_holder_expired_lease_or_release(node, client, changes):
    assert take_turns(held(client)[1], **changes) == [None]
    assert node.calls(lockd_pb2.RenewRequest) == []


@pytest.mark.parametrize("leave", ["release", "relist"])
def test_stopgap_renews_no_hold_that_the_program_left_while_it_was_connecting(node, client, monkeypatch, leave):
    lock, lease = held(client)
    shared, slot, connect = lease.listing.launcher, lease.listing.slot, socket.create_connection

    def overdue():
        return [slot] if shared.table.header.overdue_at[slot] < math.inf else []

    def leave_and_connect(*arguments):
        lock.release()
        if leave == "relist":
            held(client, "b")
        return connect(*arguments)

    shared.table.write_entry(slot, shared.table.entry(slot)._replace(deadline=system_readings()[0] + TTL / 3))
    monkeypatch.setattr(socket, "create_connection", leave_and_connect)
    stopgap.Stopgap(shared.table._memory, shared._settings, overdue).find_spec("any")
    assert lock.token == 0
    assert node.calls(lockd_pb2.RenewRequest) == []


@pytest.mark.slow
def test_stopgap_renews_nothing_in_another_cluster_or_under_another_name(tls_cluster, no_process, monkeypatch):
    with tls_cluster.client() as client:
        _, lease = held(client, "guarded")
        settings = lease.listing.launcher._settings
        [(number, original)] = settings.items()
        cluster_id = client.status().cluster_id.encode()
        settings[number] = original.replace(cluster_id, b"0" * len(cluster_id))
        assert take_turns(lease) == [None]

        settings[number] = original
        with monkeypatch.context() as patch:
            patch.setattr("lockd_client._grpc.tls.is_issued_for", lambda *_: False)
            assert take_turns(lease) == [None]
        assert take_turns(lease)[0] > TTL / 2


@pytest.mark.slow
def test_busy_holder_keeps_its_lock_during_an_endless_import_until_it_is_killed_or_stopped(tls_cluster, tmp_path):
    installed = shutil.copytree(Path(lockd_client.__file__).parent, tmp_path / "lockd_client")
    (installed / "_renewer.py").write_text(ENDLESS_IMPORT)
    environment = tls_cluster.client_environments(1)[0] | {"PYTHONPATH": str(tmp_path)}
    script = "lock = LockdClient().lock({!r}, ttl=8)\nlock.acquire()\nc_call()\nprint(lock.owned)"
    with (
        tls_cluster.client() as observer,
        holder(script.format("kept"), environment) as kept,
        holder(script.format("killed"), environment) as killed,
        holder(script.format("stopped"), environment) as stopped,
    ):
        for program in kept, killed, stopped:
            program.wait_until_busy()
        sleep_in_real_time(3)
        killed.kill()
        stopped.send_signal(signal.SIGSTOP)
        sleep_in_real_time(6)
        eventually(lambda: not observer.is_locked("killed") and not observer.is_locked("stopped"))
        assert kept.go_on() == "True"
