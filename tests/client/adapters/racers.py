"""Starts processes that repeatedly race for the same resource lock."""

import json
import multiprocessing
import os
import subprocess
import sys
from typing import Any

from lockd_client.ensembl import LockException, ResourceLocker
from tests.support import forking
from tests.support.json_process import ROOT

RACE_TIMEOUT_S = 90.0


def race(url: str, resource_uri: str, lock_type: str, *, racers: int, rounds: int) -> list[list[int]]:
    """Returns the lock ids that were granted in each round. The winners unlock after all racers have tried."""
    arguments = json.dumps([url, resource_uri, lock_type, racers, rounds])
    command = [*forking.python([__name__], os.environ), "-m", __name__, arguments]
    return list(json.loads(subprocess.check_output(command, cwd=ROOT)))


def _race(url: str, resource_uri: str, lock_type: str, racers: int, rounds: int) -> list[list[int]]:
    """Runs in a program of its own, which unlike the tests' process can fork safely."""
    context = multiprocessing.get_context("fork")
    barrier, results = context.Barrier(racers, timeout=RACE_TIMEOUT_S), context.SimpleQueue()
    processes = [
        context.Process(target=_run, args=(url, f"racer {number}", resource_uri, lock_type, rounds, barrier, results))
        for number in range(racers)
    ]
    for process in processes:
        process.start()
    for process in processes:
        process.join(RACE_TIMEOUT_S)
    assert [process.exitcode for process in processes] == [0] * racers
    won = [results.get() for _ in processes]
    return [[ids[number] for ids in won if ids[number]] for number in range(rounds)]


def _run(url: str, name: str, resource_uri: str, lock_type: str, rounds: int, barrier: Any, results: Any) -> None:
    ids = []
    with ResourceLocker(url) as locker:
        locker.get_clients()  # it is connected before the first round
        for _ in range(rounds):
            barrier.wait()
            id = _tried(locker, name, resource_uri, lock_type)
            barrier.wait()
            if id:
                locker.unlock(id)
            ids.append(id)
    results.put(ids)


def _tried(locker: ResourceLocker, name: str, resource_uri: str, lock_type: str) -> int:
    """Tries to take the lock, and returns its id, or 0 if another racer has it."""
    try:
        return locker.lock(name, resource_uri, lock_type).resource_lock_id
    except LockException:
        return 0


if __name__ == "__main__":
    json.dump(_race(*json.loads(sys.argv[1])), sys.stdout)
