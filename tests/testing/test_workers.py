"""Tests that the workers of a process pool use the test's server.

A process has one fork server for good, so the pools run in a program of their own. The tests also notice if
`multiprocessing` stops passing its private `_config` to new processes.
"""

import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.support import forking
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

pytestmark = pytest.mark.slow

TOKEN = "t" * 32
APPLICATION = """
import sys
from lockd_client import LockdClient

shared = LockdClient(sys.argv[1])
"""
START = """
import os, runpy, sys
sys.path.insert(0, os.getcwd())
runpy.run_path(os.path.abspath("program.py"), run_name="__main__")
"""
PROGRAM = """
import json, multiprocessing, os, sys
from concurrent.futures import ProcessPoolExecutor
from lockd_client import LockdClient

preloaded = LockdClient()

def lock():
    import application
    endpoints = [client.endpoints[0] for client in (LockdClient(), preloaded, application.shared)]
    if sys.argv[1] not in endpoints:
        preloaded.try_lock("a", ttl=30)
    return endpoints

def settings():
    return [os.environ.get("LOCKD_ENDPOINTS"), os.environ.get("LOCKD_TOKEN")]

def in_pool(function):
    with ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[2])) as pool:
        return pool.submit(function).result()

if __name__ == "__main__":
    from lockd.testing import InProcessLockd
    for step in sys.argv[3:]:
        if step == "test":
            with InProcessLockd() as server:
                print(json.dumps([in_pool(lock), server.endpoint, len(server.holders("a"))]))
        else:
            print(json.dumps(in_pool(settings)))
"""


@pytest.mark.parametrize(
    ("method", "steps"),
    [
        ("forkserver", ["plain", "test"]),
        ("forkserver", ["test", "test", "plain"]),
        ("spawn", ["test"]),
        ("fork", ["test"]),
    ],
)
def test_worker_uses_the_server_of_its_test_whichever_pool_ran_earlier(
    tmp_path: Path, method: str, steps: list[str]
) -> None:
    (tmp_path / "application.py").write_text(APPLICATION)
    (tmp_path / "program.py").write_text(PROGRAM)
    real = f"127.0.0.1:{free_port()}"
    output = subprocess.check_output(
        [*forking.python(["lockd.testing.in_process"], os.environ), "-c", START, real, method, *steps],
        cwd=tmp_path,
        env=os.environ | {"LOCKD_ENDPOINTS": real, "LOCKD_TOKEN": TOKEN},
        timeout=TIMEOUT_S,
    )
    for step, seen in zip(steps, map(json.loads, output.splitlines()), strict=True):
        if step == "test":
            endpoints, server, holders = seen
            assert endpoints == [server] * 3
            assert holders == 1
        else:
            assert seen == [real, TOKEN]
