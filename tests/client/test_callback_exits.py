"""Tests that `sys.exit()` in a callback ends the program, unless the program has closed the client itself."""

import subprocess
import textwrap

import pytest

from tests.client.fake_node import FakeNode
from tests.client.programs import python
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow

PRELUDE = """
import asyncio, sys, threading
from lockd_client import AsyncLockdClient, LockdClient

def lose(lock):
    with lock._transport.locked_engine() as engine:
        engine.leases.lose(next(iter(engine.leases)))

async def exit_later():
    sys.exit(3)

async def work(callback):
    lock = AsyncLockdClient(sys.argv[1]).lock("a")
    await lock.acquire()
    lock.on_lost(callback)
    lose(lock)
    try:
        await asyncio.Event().wait()
    finally:
        print("unwound")
"""


def run(code: str) -> subprocess.CompletedProcess[str]:
    with FakeNode() as node:
        command = [*python(), "-c", PRELUDE + textwrap.dedent(code), node.endpoint]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


@pytest.mark.parametrize(
    ("registration", "code"),
    [
        pytest.param("lock.on_lost(lambda: sys.exit(3))", 3, marks=pytest.mark.slow_but_first),
        ("lock.on_lost(sys.exit)", 1),
        ("lock.on_lost(lambda: sys.exit(0))", 1),
        ("lock.on_state(lambda state: sys.exit('lost'))", 1),
        ("session.on_lost(lambda: sys.exit(3))", 3),
    ],
)
def test_exit_in_a_callback_of_the_blocking_client_ends_the_process(registration: str, code: int) -> None:
    result = run(f"""
        client = LockdClient(sys.argv[1])
        session = client.open_session()
        with client.lock("a", session=session) as lock:
            {registration}
            print("working")
            lose(lock)
            threading.Event().wait()
    """)
    assert result.returncode == code
    assert result.stdout == "working\n"
    assert "because a lock's callback called sys.exit()" in result.stderr


@pytest.mark.parametrize(("callback", "code"), [("lambda: sys.exit(256)", 1), ("exit_later", 3)])
def test_exit_on_the_main_threads_loop_unwinds_the_program(callback: str, code: int) -> None:
    result = run(f"asyncio.run(work({callback}))")
    assert result.returncode == code
    assert result.stdout == "unwound\n"


@pytest.mark.parametrize("callback", ["lambda: sys.exit(3)", "exit_later"])
def test_exit_on_another_threads_loop_ends_the_process(callback: str) -> None:
    result = run(f"""
        threading.Thread(target=asyncio.run, args=[work({callback})]).start()
        threading.Event().wait()
    """)
    assert result.returncode == 3


@pytest.mark.parametrize("closed", ["client", "session"])
def test_exit_is_ignored_after_the_programs_own_close(closed: str) -> None:
    result = run(f"""
        client, told = LockdClient(sys.argv[1]), threading.Event()
        session = client.open_session()
        lock = client.lock("a", session=session)
        lock.acquire()
        lock.on_lost(lambda: sys.exit(3))
        lock.on_lost(told.set)
        {closed}.close()
        told.wait()
    """)
    assert result.returncode == 0
    assert not result.stderr


def test_exit_is_ignored_after_an_asyncio_programs_own_close() -> None:
    result = run("""
        async def main():
            async with AsyncLockdClient(sys.argv[1]) as client:
                lock = client.lock("a")
                await lock.acquire()
                lock.on_lost(lambda: sys.exit(3))
                lock.on_lost(exit_later)
                lock.on_lost(lambda: print("told"))

        asyncio.run(main())
    """)
    assert result.returncode == 0
    assert result.stdout == "told\n"
