"""Checks that many callers on three real nodes get one build, and that none of them goes on before it.

The first builder fails, the second is killed, and the leader is killed during the third build. The first three callers
are `lockd run` processes. Each of the others is an asyncio client with its own connection.
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path

from lockd.fd_limit import _raise_soft_limit
from lockd_client import AsyncLockdClient, LockdClient
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually

BUILD = 'echo "$LOCKD_ATTEMPT"; read result; [ "$result" = succeed ] && touch index'
TTLS = ("10m", "3s", "10m")
"""The TTL of each builder. The next one has to wait out that of the builder that is killed."""
BATCH = 100
"""This many callers connect at a time."""


def wait_for_callers(observer: LockdClient, count: int) -> None:
    def has_all() -> bool:
        lock = observer.get("index", limit=1)
        return lock.holders_count + lock.waiters_count == count

    eventually(has_all)


def start_builder(cluster: Cluster, folder: Path, ttl: str, stack: ExitStack) -> subprocess.Popen[str]:
    options = ["index", "--once", "v1", "--ttl", ttl, "--wait", "forever", "--timeout", str(TIMEOUT_S)]
    process = subprocess.Popen(
        [sys.executable, "-m", "lockd", "run", *options, "--", "sh", "-c", BUILD],
        env=cluster.client_environments(1)[0],
        cwd=folder,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def disturb_builds(cluster: Cluster, builders) -> None:
    first, second, third = builders
    assert first.communicate("fail\n", TIMEOUT_S)[0] == "1\n"
    assert first.returncode == 1
    assert second.stdout.readline() == "2\n"
    second.kill()
    assert third.stdout.readline() == "3\n"
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    cluster.wait_for_leader(*cluster.others(leader))
    third.communicate("succeed\n", TIMEOUT_S)
    assert third.returncode == 0


async def need_index(client: AsyncLockdClient, folder: Path) -> None:
    @client.run_once("index", key="v1")
    async def build() -> None:
        raise AssertionError("the index was built a fourth time")

    await build()
    assert (folder / "index").exists(), "a caller went on before the build"


async def check_one_build(folder: Path, callers: int) -> None:
    with running(folder) as cluster, cluster.client(timeout=TIMEOUT_S) as observer, ExitStack() as processes:
        builders = []
        for ttl in TTLS:
            builders.append(start_builder(cluster, folder, ttl, processes))
            await asyncio.to_thread(wait_for_callers, observer, len(builders))
        async with AsyncExitStack() as clients, asyncio.TaskGroup() as tasks:
            for count in range(len(builders) + 1, callers + 1):
                first = count % 3 + 1
                client = AsyncLockdClient(endpoints=cluster.endpoints(first, *cluster.others(first)), timeout=TIMEOUT_S)
                tasks.create_task(need_index(await clients.enter_async_context(client), folder))
                if count % BATCH == 0 or count == callers:
                    await asyncio.to_thread(wait_for_callers, observer, count)
            await asyncio.to_thread(disturb_builds, cluster, builders)
        (record,) = observer.runs()
        assert (record.succeeded, record.attempts) == (True, 3)
        assert record.owner.endswith(f":{builders[2].pid}")
        wait_for_callers(observer, 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--callers", type=int, default=2000)
    callers = parser.parse_args().callers
    _raise_soft_limit()
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(check_one_build(Path(folder), callers))
    sys.stdout.write(f"{callers} callers, 3 attempts, 1 success; nobody went on before it\n")


if __name__ == "__main__":
    main()
