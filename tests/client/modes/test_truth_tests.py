"""Tests the warning for a lock object that is used as a condition instead of being acquired."""

import asyncio
import copy
import pickle
import subprocess
import sys
from contextlib import nullcontext

import pytest

from lockd_client import AsyncLockdClient, LockdClient
from tests.support.eventually import TIMEOUT_S

OBJECTS = {
    "lock": lambda client: client.lock("a"),
    "lock_all": lambda client: client.lock_all(["a", "b"]),
    "semaphore": lambda client: client.semaphore("a", slots=2),
    "elect": lambda client: client.elect("a"),
    "run_lock": lambda client: client.run_lock("a", "v1"),
    "take_over": lambda client: client.take_over(1),
}


@pytest.mark.parametrize("create", OBJECTS.values(), ids=OBJECTS)
@pytest.mark.parametrize(("kind", "remedy"), [(LockdClient, "`with lock:`"), (AsyncLockdClient, "`async with lock:`")])
def test_lock_object_that_is_only_a_condition_is_true_and_warns_in_the_callers_code(create, kind, remedy):
    with pytest.warns(UserWarning, match=f"never acquired.* {remedy}") as caught:
        is_true = bool(create(kind()))
    assert is_true
    assert [each.filename for each in caught] == [__file__]


async def test_held_asyncio_semaphore_is_true_in_a_thread_without_an_event_loop(lockd_server):
    async with AsyncLockdClient(lockd_server.endpoint) as client:
        semaphore = client.semaphore("a", slots=2)
        async with semaphore:
            assert await asyncio.to_thread(bool, semaphore)


@pytest.mark.parametrize("create", OBJECTS.values(), ids=OBJECTS)
def test_lock_object_whose_constructor_has_not_run_is_true(create):
    assert object.__new__(type(create(LockdClient())))


def enter(lock):
    with lock or nullcontext():
        pass


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_tested_lock_object_that_is_also_used_does_not_warn(client, other, recwarn, kind):
    def fail_to_acquire(lock):
        with other.lock("a"):
            assert not lock.acquire(blocking=False)

    uses = [enter, fail_to_acquire, pickle.dumps, lambda lock: lock.owned, lambda lock: enter(copy.copy(lock))]
    for use in uses:
        lock = OBJECTS[kind](client)
        if lock:
            use(lock)
        del lock
    OBJECTS[kind](client)  # This one is neither tested nor used.
    assert [each for each in recwarn if each.category is UserWarning] == []


@pytest.mark.slow
def test_lock_object_in_a_global_variable_warns_when_the_program_ends():
    program = "from lockd_client import LockdClient\ngot = LockdClient().lock('a')\nif got: pass"
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=TIMEOUT_S, check=True
    )
    assert "the lock object for 'a' was used as a condition" in ended.stderr
    assert "Traceback" not in ended.stderr
