"""Interrupts `distributed_lock` with a signal handler that raises, at every line, in a process that keeps running."""

import itertools
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from lockd_client import distributed_lock
from lockd_client.distributed_lock import InterProcessLockNoWritePermission, get_lock, update_config
from lockd_client.distributed_lock.choice import CHOICE
from tests.client.adapters.distributed_lock_user import User
from tests.client.adapters.peers import redis_server
from tests.support.eventually import TIMEOUT_S
from tests.support.interrupting import handling, interrupted_at

pytestmark = pytest.mark.slow

PACKAGE = str(Path(distributed_lock.__file__).parent)
LINES_MIN = 50  # lines of the module that run to acquire and release


@pytest.fixture
def handled() -> Iterator[list[int]]:
    with handling() as came:
        yield came


@pytest.fixture(params=[pytest.param("redis", marks=pytest.mark.needs("Redis")), "file"])
def entry(request: pytest.FixtureRequest) -> Iterator[dict[str, Any]]:
    if request.param == "file":
        yield {"type": "file"}
        return
    with redis_server() as peer:
        yield {"type": "redis", "config": {"host": peer.host, "port": peer.port, "ttl": TIMEOUT_S * 2}}


def test_interrupt_at_any_line_does_not_leak_a_distributed_lock(
    entry: dict[str, Any], handled: list[int], tmp_path: Path
) -> None:
    config = tmp_path / "locking.yml"
    config.write_text(json.dumps([entry]))
    update_config([entry])
    lock = get_lock(tmp_path / "x")
    with User({"ISF_DISTRIBUTED_LOCK_CONFIG": str(config)}) as other:
        for line in itertools.count(1):
            handled.clear()
            tracing = interrupted_at(PACKAGE, line, lock)
            if not handled:
                break
            if "held" in repr(lock):
                assert tracing.was_before_the_release, tracing.where
                lock.release()
            assert other.acquire(lock.name, timeout=TIMEOUT_S) is True, tracing.where
            assert other.release(lock.name) == "released"
    assert line > LINES_MIN
    CHOICE.forget()


def test_interrupt_at_any_line_does_not_leak_a_file_lock(handled: list[int], tmp_path: Path) -> None:
    lock = InterProcessLockNoWritePermission(tmp_path / "x")
    for line in itertools.count(1):
        handled.clear()
        tracing = interrupted_at(PACKAGE, line, lock)
        if not handled:
            break
        if lock._held:
            assert tracing.was_before_the_release, tracing.where
            lock.release()
        another = InterProcessLockNoWritePermission(tmp_path / "x")
        assert another.acquire(timeout=0) is True, tracing.where
        another.release()
    assert line > LINES_MIN
