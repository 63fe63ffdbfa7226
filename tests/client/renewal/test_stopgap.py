"""Checks that the renewal process keeps locks while it is importing the client, and only those that it should."""

import math
import os
import re
import shutil
import signal
import socket
import threading
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import grpc
import pytest

import lockd_client
from lockd_client import LockdClient, _renewal_process, now
from lockd_client._renewal import launcher, stopgap
from lockd_client.clock import deadline_of, system_readings
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.client.grpc_layer import frames
from tests.client.renewal.holders import holder
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time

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
        assert len(other.calls(lockd_pb2.RenewRequest)) == 2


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


def test_stopgap_renews_nothing_once_the_program_was_stopped_while_it_was_connecting(node, client):
    listing = held(client)[1].listing
    shared, slot = listing.launcher, listing.slot
    shared.table.write_entry(slot, shared.table.entry(slot)._replace(deadline=system_readings()[0] + TTL / 3))
    stopgap.Stopgap(shared.table._memory, shared._settings, Mock(side_effect=[[slot], []])).find_spec("any")
    assert node.calls(lockd_pb2.RenewRequest) == []


def test_stopgap_renews_nothing_for_a_holder_that_hangs_while_it_is_connecting(node, client, monkeypatch):
    _, lease = held(client)
    ends, connect = system_readings()[0] + 60, socket.create_connection

    def connect_late(*arguments):
        monkeypatch.setattr(stopgap, "system_readings", lambda: (ends, ends))
        return connect(*arguments)

    monkeypatch.setattr(socket, "create_connection", connect_late)
    assert take_turns(lease, progress_ends=ends) == [None]
    assert node.calls(lockd_pb2.RenewRequest) == []


def test_stopgap_moves_past_a_mistyped_endpoint_once_for_all_leases(node, no_process):
    with LockdClient(endpoints=["node1..invalid:2080", node.endpoint]) as client:
        leases = held(client)[1], held(client, "b")[1]
        assert all(left > TTL / 2 for left in take_turns(*leases, turns=3))


def test_stopgap_counts_a_lease_from_before_its_request_and_allows_for_drift(node, client):
    _, lease = held(client)
    arrivals = []
    node.before.append(lambda _: arrivals.append(system_readings()[0]))
    take_turns(lease)
    reply = lease.listing.launcher.table.reply(lease.listing.slot, lease.listing.serial)
    assert reply.boottime <= arrivals[0]
    assert reply.left == deadline_of(0, TTL)


def test_stopgap_counts_no_time_that_comes_with_a_rejection(node, client):
    node._renew = lambda _: lockd_pb2.RenewResponse(outcome=lockd_pb2.NOT_HELD, lease_remaining_ms=1000 * TTL)
    assert take_turns(held(client)[1]) == [None]


def test_stopgap_gives_up_on_a_silent_node(node, client, monkeypatch):
    _, lease = held(client)
    has_given_up = threading.Event()
    monkeypatch.setattr(stopgap, "SILENCE_S", 0.01)
    node.before.append(lambda _: has_given_up.wait(TIMEOUT_S))
    assert take_turns(lease) == [None]
    has_given_up.set()


def test_stopgap_lets_the_import_go_first(client, monkeypatch):
    monkeypatch.setattr(stopgap, "PAUSE_S", TTL)
    assert take_turns(held(client)[1]) == [None]


def test_stopgap_renews_nothing_in_a_cluster_without_an_id(no_process):
    with FakeNode(cluster_id="") as node, LockdClient(port=node.port) as client:
        assert take_turns(held(client)[1]) == [None]


@pytest.mark.parametrize(
    ("data", "response"),
    [
        (frames.message(1, b"whole"), b"whole"),
        (frames.message(1, b"whole")[:-1], b""),
        (frames.data(1, frames.prefixed(b"whole")[:-1]) + frames.data(1, b"e"), b""),
        (frames.data(1, b"\1" + frames.prefixed(b"zipped")[1:]), b""),
    ],
    ids=["whole", "cut off", "in two frames", "compressed"],
)
def test_stopgap_takes_no_part_of_a_response_which_could_lack_the_taken_holds(data, response):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(frames.settings() + frames.headers(1) + data)
        theirs.shutdown(socket.SHUT_WR)
        assert stopgap._call(ours, b"", b"") == response


@pytest.fixture
def status(tmp_path):
    """Returns a file that stands for the program's status in /proc."""
    (tmp_path / "status").write_text(Path("/proc/self/status").read_text())
    return tmp_path / "status"


@pytest.fixture
def at_import(status, monkeypatch):
    """Runs the process's loop for two clients and an overdue slot. Yields the settings and `overdue` of its import."""
    load = Mock(side_effect=SystemExit)
    monkeypatch.setattr(_renewal_process, "is_running", lambda _: True)
    monkeypatch.setattr(_renewal_process, "load_renewer", load)
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, theirs, closing(launcher.Launcher()) as shared, status.open() as file:
        shared.table.header.slots_used = 1
        for number in b"1", b"2":
            with status.open() as settings:
                socket.send_fds(ours, [number], [settings.fileno()])
        with pytest.raises(SystemExit):
            _renewal_process.serve(theirs, "", shared._memory.fileno(), file.fileno())
        yield load.call_args.args[2:]


def test_stopgap_gets_the_settings_of_all_clients(at_import):
    settings, _ = at_import
    assert list(settings) == [1, 2]


def test_nothing_is_overdue_while_the_program_is_stopped(at_import, status):
    _, overdue = at_import
    assert overdue() == [0]
    status.write_text(re.sub(r"State:.*", "State:\tT (stopped)", status.read_text()))
    assert overdue() == []


def test_import_ends_if_the_program_gives_up_its_privileges(at_import, status):
    _, overdue = at_import
    status.write_text(re.sub(r"Uid:.*", "Uid:" + f"\t{os.getuid() + 1}" * 4, status.read_text()))
    with pytest.raises(SystemExit, match="given up privileges"):
        overdue()


def test_import_ends_with_the_program(at_import, monkeypatch):
    _, overdue = at_import
    monkeypatch.setattr(_renewal_process, "is_running", lambda _: False)
    monkeypatch.setattr(os, "_exit", Mock(side_effect=SystemExit))
    with pytest.raises(SystemExit):
        overdue()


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
