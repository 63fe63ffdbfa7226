"""Acquisitions that are cancelled at any moment leave no held lock and no waiter behind."""

import asyncio
import contextlib
import random
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from lockd_client import AsyncLockdClient, LockdClient
from tests.support.cluster import ROOT, Cluster, running
from tests.support.eventually import eventually
from tests.support.tiers import mostly_long

pytestmark = pytest.mark.slow

ACQUISITIONS = 200
NAMES = 4  # so that most of them wait
LATEST_S = 0.05


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("cancelled")) as cluster:
        yield cluster


def left_behind(client: LockdClient) -> list[object]:
    return [*client.list(), *client.waiters()]


async def cancelled(client: AsyncLockdClient, number: int, rng: random.Random) -> bool:
    """Cancels an acquisition after a random delay, and returns whether it had already succeeded."""
    lock = client.lock(f"name/{number % NAMES}", ttl=30)
    task = asyncio.create_task(lock.acquire())
    await asyncio.wait({task}, timeout=rng.uniform(0, LATEST_S))
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await task
        await lock.release()
        return True
    return False


@pytest.mark.parametrize("seed", mostly_long([1, 2]))
@pytest.mark.parametrize("which", ["leader", "followers"])
def test_cancelled_acquisitions_leak_no_locks_or_waiters(cluster: Cluster, which: str, seed: int) -> None:
    leader = cluster.wait_until_healthy()
    ids = [leader] if which == "leader" else cluster.others(leader)

    async def use() -> list[bool]:
        rng = random.Random(seed)
        async with AsyncLockdClient(endpoints=cluster.endpoints(*ids)) as client:
            one_by_one = [await cancelled(client, number, rng) for number in range(ACQUISITIONS // 2)]
            at_once = await asyncio.gather(*(cancelled(client, number, rng) for number in range(ACQUISITIONS // 2)))
            return one_by_one + at_once

    acquired = asyncio.run(use())
    assert 0 < sum(acquired) < ACQUISITIONS
    with cluster.client() as client:
        eventually(lambda: not left_behind(client))


INTERRUPTED = """
import random, signal, sys
from lockd_client import LockdClient

armed = False

def interrupt(number, frame):
    global armed
    if armed:
        armed = False
        raise KeyboardInterrupt

def interrupt_again(unraisable):
    # Python discards an exception that is raised inside a finalizer. A user would press Ctrl-C again.
    global armed
    if unraisable.exc_type is not KeyboardInterrupt:
        return sys.__unraisablehook__(unraisable)
    armed = True
    signal.setitimer(signal.ITIMER_REAL, 0.1)

def run(client, name):
    global armed
    try:
        armed = True
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0001, 0.01))
        with client.lock(name, ttl=30):
            armed = False
        return True
    except KeyboardInterrupt:
        return False
    finally:
        armed = False
        signal.setitimer(signal.ITIMER_REAL, 0)  # An alarm would kill Python once it has removed its handlers at exit.

signal.signal(signal.SIGALRM, interrupt)
sys.unraisablehook = interrupt_again
endpoints = sys.argv[1].split(",")
with LockdClient(endpoints=endpoints) as client, LockdClient(endpoints=endpoints) as another:
    with another.lock("held", ttl=30):
        waited = sum(run(client, "held") for _ in range(20))
    acquired = sum(run(client, "free") for _ in range(180))
print(waited, acquired)
"""


def test_ctrl_c_during_acquire_leaves_no_lock_or_waiter(cluster: Cluster) -> None:
    arguments = [sys.executable, "-c", INTERRUPTED, ",".join(cluster.endpoints())]
    done = subprocess.run(arguments, capture_output=True, text=True, cwd=ROOT, timeout=60)
    assert done.returncode == 0, done.stderr
    waited, acquired = map(int, done.stdout.split())
    assert waited == 0
    assert acquired < 180
    with cluster.client() as client:
        eventually(lambda: not left_behind(client))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_killed_process_leaves_no_waiter(cluster: Cluster, number: signal.Signals) -> None:
    waits = "import sys; from lockd_client import LockdClient; LockdClient(endpoints=[sys.argv[1]]).lock('a').acquire()"
    with cluster.client() as client, client.lock("a"):
        process = subprocess.Popen([sys.executable, "-c", waits, cluster.nodes[1].endpoint], cwd=ROOT)
        eventually(lambda: list(client.waiters()))
        process.send_signal(number)
        process.wait()
        eventually(lambda: not list(client.waiters()))
