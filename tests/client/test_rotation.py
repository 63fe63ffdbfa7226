"""Tests replacing access tokens and certificates while clients are using them."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import grpc
import pytest

from lockd_client import (
    AsyncLockdClient,
    InvalidArgument,
    LockdClient,
    Unauthenticated,
    Unavailable,
)
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.client.fake_state import State
from tests.client.guard import Guard
from tests.client.secured import LONG_S, OTHER, TOKEN, UNAUTHENTICATED, replace, used
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import async_eventually, eventually
from tests.support.load import Load
from tests.support.tally import Tally

# ---- what is replaced while a client runs


@pytest.fixture(autouse=True)
def shorter_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd_client._engine.links.RELOAD_S", 0.1)
    monkeypatch.setattr("lockd_client._engine.links.REFRESH_PAUSE_S", 0.5)


@contextmanager
def under_load(client: LockdClient) -> Iterator[Load]:
    """Runs four threads that take and release locks through this client."""

    def caller(name: str, _: Tally) -> None:
        answer = client.try_lock(name, ttl=30)
        assert answer.acquired
        assert client.unlock(answer.token)
        assert client.IsLocked(name) is False

    with Load({name: partial(caller, name) for name in "0123"}) as load:
        load.wait_for_progress()
        yield load


def retired(client: LockdClient | AsyncLockdClient) -> bool:
    """Returns whether the client still has a connection that it has replaced."""
    transport = client._transport if isinstance(client, LockdClient) else client._transport.blocking
    with transport.locked_engine():
        return any(len(channel._connections) > 1 for channel in transport.channels._channels.values())


@pytest.mark.slow
def test_client_switches_to_a_new_access_token_without_a_failed_call(
    node: FakeNode, authority: CertificateAuthority, token_file: Path
) -> None:
    client = LockdClient(port=node.port, timeout=LONG_S, token_file=token_file, cacert=authority.ca)
    with client, under_load(client) as load:
        node.guard.tokens = {TOKEN, OTHER}
        replace(token_file, OTHER)
        eventually(lambda: used(node, OTHER))
        load.wait_for_progress()
        node.guard.tokens = {OTHER}
        node.break_streams(UNAUTHENTICATED, "UNAUTHENTICATED", TOKEN)
        load.wait_for_progress()
    assert load.failures == []
    assert len(set(node.peers_of_streams)) == 1  # a token needs no other connection


def test_token_file_with_a_relative_path_is_reloaded_after_a_change_of_directory(
    node: FakeNode, authority: CertificateAuthority, token_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(token_file.parent)
    with LockdClient(port=node.port, timeout=LONG_S, token_file=token_file.name, cacert=authority.ca) as client:
        monkeypatch.chdir("/")
        replace(token_file, OTHER)
        node.guard.tokens = {OTHER}
        assert client.try_lock("a", ttl=30).acquired


@pytest.mark.slow
def test_revoking_a_replaced_access_token_fails_no_calls(
    node: FakeNode, authority: CertificateAuthority, token_file: Path
) -> None:
    client = LockdClient(port=node.port, timeout=LONG_S, token_file=token_file, cacert=authority.ca)
    with client, under_load(client) as load:
        replace(token_file, OTHER)
        node.guard.tokens = {OTHER}
        node.break_streams(UNAUTHENTICATED, "UNAUTHENTICATED", TOKEN)
        load.wait_for_progress()
        assert used(node, OTHER)
    assert load.failures == []


@pytest.mark.slow
def test_calls_succeed_while_the_node_does_not_yet_accept_the_new_access_token(
    node: FakeNode, authority: CertificateAuthority, token_file: Path
) -> None:
    with LockdClient(port=node.port, timeout=LONG_S, token_file=token_file, cacert=authority.ca) as client:
        assert client.try_lock("a", ttl=30)
        replace(token_file, OTHER)
        eventually(lambda: used(node, OTHER))
        assert client.is_locked("a")
        node.guard.tokens = {TOKEN, OTHER}
        before = len(node.peers_of_streams)
        eventually(lambda: len(node.peers_of_streams) > before)
        assert client.is_locked("a")


@pytest.mark.slow
def test_new_certificates_are_used_without_a_failed_call(authority: CertificateAuthority, tmp_path: Path) -> None:
    cert, key = authority.client("ann")
    guard = Guard(tls=authority.node(1), client_ca=authority.ca)
    with FakeNode(guard=guard) as node:
        client = LockdClient(port=node.port, timeout=LONG_S, cacert=authority.ca, cert=cert, key=key)
        with client, under_load(client) as load:
            later = CertificateAuthority(tmp_path / "later")
            replace(authority.ca, authority.ca.read_bytes() + later.ca.read_bytes())
            eventually(lambda: len(set(node.peers_of_streams)) == 2)
            guard.tls = later.node(1)
            new_cert, new_key = later.client("ann")
            replace(cert, new_cert.read_bytes())
            load.wait_for_progress()
            replace(key, new_key.read_bytes())
            eventually(lambda: len(set(node.peers_of_streams)) == 3)
            replace(authority.ca, later.ca.read_bytes())
            eventually(lambda: len(set(node.peers_of_streams)) == 4)
            load.wait_for_progress()
        assert load.failures == []


@pytest.mark.slow
def test_asyncio_client_rotates_credentials_without_a_failed_call(
    node: FakeNode, authority: CertificateAuthority, token_file: Path
) -> None:
    async def use() -> None:
        client = AsyncLockdClient(port=node.port, timeout=LONG_S, token_file=token_file, cacert=authority.ca)
        async with client:
            stop = False

            done = 0

            async def load(name: str) -> None:
                nonlocal done
                while not stop:
                    answer = await client.try_lock(name, ttl=30)
                    assert await client.unlock(answer.token)
                    assert not await client.IsLocked(name)
                    done += 1

            async def seen(condition: Callable[[], object]) -> None:
                """While no call has failed."""
                await async_eventually(lambda: condition() or any(task.done() for task in tasks))
                await asyncio.gather(*(task for task in tasks if task.done()))

            tasks = [asyncio.create_task(load(str(n))) for n in range(4)]
            node.guard.tokens = {TOKEN, OTHER}
            replace(token_file, OTHER)
            await seen(lambda: used(node, OTHER))
            node.guard.tokens = {OTHER}
            node.break_streams(UNAUTHENTICATED, "UNAUTHENTICATED", TOKEN)
            replace(authority.ca, authority.ca.read_bytes() * 2)
            await seen(lambda: len(set(node.peers_of_streams)) == 2)
            await seen(lambda: not retired(client))
            before = done
            await seen(lambda: done > before + 20)
            node.break_streams(reason="RECONNECT")
            await seen(lambda: len(set(node.peers_of_streams)) == 3)
            stop = True
            await asyncio.gather(*tasks)
            node.guard.tokens = set()
            node.break_streams(UNAUTHENTICATED, "UNAUTHENTICATED")
            with pytest.raises(Unauthenticated):
                await client.is_locked("a")

    asyncio.run(use())


def test_waiting_lock_request_is_not_resent_when_the_access_token_is_replaced(
    node: FakeNode, authority: CertificateAuthority, token_file: Path
) -> None:
    client = LockdClient(port=node.port, timeout=LONG_S, token_file=token_file, cacert=authority.ca)
    with client:
        first = client.try_lock("a", ttl=0)
        waiting = threading.Thread(target=client.lock("a", ttl=0).acquire)
        waiting.start()
        eventually(lambda: node.state.waiters)
        node.guard.tokens = {TOKEN, OTHER}
        replace(token_file, OTHER)
        eventually(lambda: used(node, OTHER))
        client.unlock(first.token)
        waiting.join()
    assert len(node.calls(lockd_pb2.LockRequest)) == 2


# ---- a node that wants another connection


@pytest.mark.slow
def test_no_calls_fail_when_a_node_asks_a_busy_client_to_reconnect(authority: CertificateAuthority) -> None:
    state, guard = State(), Guard(tls=authority.node(1))
    with (
        FakeNode(1, state=state, guard=guard) as node,
        FakeNode(1, state=state, guard=Guard(tls=authority.node(2))) as other,
        LockdClient(endpoints=[node.endpoint, other.endpoint], timeout=LONG_S, cacert=authority.ca) as client,
        under_load(client) as load,
    ):
        for turn in range(2, 5):
            node.break_streams(reason="RECONNECT")
            eventually(lambda turn=turn: len(set(node.peers_of_streams)) == turn)  # type: ignore[misc]
            load.wait_for_progress()
            eventually(lambda: not retired(client))
        assert load.failures == []
        assert other.peers_of_streams == []


def test_unary_call_is_retried_after_a_reconnect_request() -> None:
    with FakeNode() as node, LockdClient(port=node.port) as client:
        client.status()
        node.before.append(Fail(grpc.StatusCode.UNAVAILABLE, "RECONNECT"))
        assert client.Lock("a")  # it has no request id, so it is retried only if it had no effect
        node.before_status.append(Fail(grpc.StatusCode.UNAVAILABLE, "RECONNECT"))
        assert client.status(node.endpoint).node_id == 1


@pytest.mark.slow
def test_calls_time_out_if_a_node_always_asks_to_reconnect(authority: CertificateAuthority) -> None:
    """If a node always asks to reconnect, calls still time out after a limited number of attempts."""
    with FakeNode() as node, LockdClient(port=node.port, timeout=1.5) as client:
        node.before_status += [Fail(grpc.StatusCode.UNAVAILABLE, "RECONNECT")] * 1000
        with pytest.raises(Unavailable, match="RECONNECT"):
            client.is_locked("a")
        with pytest.raises(Unavailable, match="RECONNECT"):
            client.status(node.endpoint)
        assert len(node.before_status) > 950


def test_watch_resumes_on_the_same_node_after_a_reconnect_request() -> None:
    with FakeNode() as node, FakeNode() as other:
        node.state.events.append(lockd_pb2.Event(revision=1, token=7))
        with LockdClient(endpoints=[node.endpoint, other.endpoint]) as client:
            watch = client.watch(from_revision=1)
            assert next(watch).token == 7
            node.after.append(Fail(grpc.StatusCode.UNAVAILABLE, "RECONNECT"))
            eventually(lambda: not node.after)
            node.state.events.append(lockd_pb2.Event(revision=2, token=8))
            assert next(watch).token == 8
        assert not other.calls(lockd_pb2.WatchRequest)


def test_token_is_not_sent_to_a_remote_leader_in_clear_text() -> None:
    with (
        FakeNode(1, leader_id=2, guard=Guard(tokens={TOKEN})) as node,
        LockdClient(port=node.port, token=TOKEN) as client,
    ):
        node.leader_address = "192.0.2.1:2080"
        assert client.try_lock("a", ttl=30)
        assert client._transport.engine.links.standby is None
        with pytest.raises(InvalidArgument):
            client.status("192.0.2.1:2080")


@pytest.mark.slow
def test_tls_client_works_in_parent_and_child_after_a_fork(node: FakeNode, authority: CertificateAuthority) -> None:
    from tests.client.programs import run

    out = run(
        f"""
        import os
        from lockd_client import LockdClient
        client = LockdClient(token={TOKEN!r}, cacert={str(authority.ca)!r})
        print(client.try_lock("before", ttl=0).acquired, flush=True)
        child = os.fork()
        if child == 0:
            print(client.try_lock("child", ttl=0).acquired, flush=True)
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        print(client.try_lock("parent", ttl=0).acquired)
        """,
        node,
    )
    assert out.split() == ["True"] * 3
