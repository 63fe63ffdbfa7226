"""Tests the client in processes where gevent or eventlet has replaced threads with greenlets."""

import os
import subprocess
import sys
from importlib.util import find_spec

import pytest

from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.programs import PATCH
from tests.support.eventually import TIMEOUT_S
from tests.support.tiers import mostly_long

PROGRAM = """
import os, sys, threading
{first}
{patch}
from lockd_client import LockdClient

turns, heard = [], []
def count():
    while True:
        sleep(0.005)
        turns.append(1)
def wait_for(name):
    with client.lock(name, ttl=30) as lock:
        heard.append(lock.token)
def watch():
    heard.append(next(client.watch(from_revision=1)).kind)

client = LockdClient(port=int(sys.argv[1]), timeout=60)
assert client.Lock("by name") and client.IsLocked("by name")
spawn(count)
spawn(watch)
first = client.lock("a", ttl=30)
first.acquire()
spawn(wait_for, "a")
while not client.get("a").waiters:
    sleep(0.01)
before = len(turns)
lost = client.lock("b", ttl=2, auto_renew=False)
lost.acquire()
called = threading.Event()
lost.on_lost(called.set)
assert lost.lost.wait() and called.wait()
assert len(turns) > before + 100, "others did not run"
first.release()
while set(heard) != {{"GRANTED", 4}}:
    sleep(0.01)
child = os.fork()
if not child:
    os._exit(0 if client.is_locked("by name") and not client.is_locked("c") else 1)
assert os.waitpid(child, 0)[1] == 0
assert client.is_locked("by name")
client.close()
print("done")
"""


def run(program: str, node: FakeNode) -> str:
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program, str(node.port)],
        env={**os.environ, "LOCKD_CONFIG": os.devnull},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    return (done.stdout + done.stderr).strip()


@pytest.fixture(params=sorted(PATCH))
def patch(request: pytest.FixtureRequest) -> str:
    if find_spec(request.param) is None:
        pytest.skip(f"{request.param} is not installed")
    return PATCH[request.param]


@pytest.mark.slow
@pytest.mark.parametrize("first", mostly_long(["", "import lockd_client"]), ids=["patched first", "imported first"])
def test_client_works_without_blocking_other_greenlets(patch: str, first: str) -> None:
    with FakeNode() as node:
        node.state.events.append(lockd_pb2.Event(revision=1, kind=lockd_pb2.EVENT_GRANTED))
        assert run(PROGRAM.format(patch=patch, first=first), node) == "done"


@pytest.mark.slow
def test_asyncio_client_is_rejected_if_threads_are_monkey_patched(patch: str) -> None:
    with FakeNode() as node:
        said = run(f"{patch}\nfrom lockd_client import AsyncLockdClient\nAsyncLockdClient()", node)
    assert "AsyncLockdClient does not work if gevent or eventlet has patched threads: use LockdClient" in said


@pytest.mark.parametrize("library", PATCH)
@pytest.mark.slow
def test_greenlets_get_distinct_caller_ids_if_the_client_was_imported_before_monkey_patching(library: str) -> None:
    program = f"""
from lockd_client import LockdClient
{PATCH[library]}
lock, labels = LockdClient().lock("a"), []
for _ in range(2):
    spawn(lambda: labels.append(lock.agent))
while len(labels) < 2:
    sleep(0.01)
print(len(set(labels)))
"""
    with FakeNode() as node:
        assert run(program, node).strip() == "2"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs a selector that has a descriptor")
def test_poller_waits_on_a_native_selector_and_leaves_the_patches_in_place(patch: str) -> None:
    """eventlet's green select() would fail in the poller's thread as soon as a descriptor's number was reused."""
    program = f"""
{patch}
import select, sys
from lockd_client._runtime import poller
print(poller.current().descriptor is not None, sys.modules["select"] is select)
"""
    with FakeNode() as node:
        assert run(program, node) == "True True"


@pytest.mark.slow
def test_client_works_if_gevent_has_patched_threads_but_not_select() -> None:
    program = """
from gevent import monkey; monkey.patch_all(select=False)
import sys
from lockd_client import LockdClient
print(LockdClient(port=int(sys.argv[1])).is_locked("a"))
"""
    with FakeNode() as node:
        assert run(program, node) == "False"
