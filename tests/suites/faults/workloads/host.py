"""Describes the host that a workload runs on, and provides what all workloads need."""

import functools
import importlib.util
import itertools
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lockd_client import AsyncLockdClient, Lock, LockdClient
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S, sleep_in_real_time
from tests.support.tally import Hold, Tally

RELIABLE = (0, 1)
"""The indexes of the client hosts that can always reach a majority. Any error on them fails the trial."""

UNLUCKY = 2
"""The index of the client host that is paused and cut off. Its leases are short, and it may lose them at any time."""

UNLUCKY_TTL_S = 3.0

_requests = itertools.count()


@dataclass(frozen=True)
class ClientHost:
    """The settings of one client process. Its environment has the gRPC endpoints and the credentials."""

    index: int
    count: int
    """The number of client hosts."""
    seed: int
    rate: float
    """The number of locks that the steady workload takes per second, on all hosts together."""
    pace: float
    """The number of turns per second that the other workloads take at each of their locks."""
    ttl: float
    http_endpoints: list[str]
    redis_endpoints: list[str]

    @property
    def work_s(self) -> float:
        return 1 / self.pace

    @property
    def cacert(self) -> str | None:
        return os.environ.get("LOCKD_CACERT")

    @property
    def token(self) -> str | None:
        file = os.environ.get("LOCKD_TOKEN_FILE")
        return Path(file).read_text().strip() if file else None

    def client(self) -> LockdClient:
        return LockdClient(timeout=TIMEOUT_S)

    def async_client(self) -> AsyncLockdClient:
        return AsyncLockdClient(timeout=TIMEOUT_S)

    def http_client(self) -> Any:
        return lockd_http().Client(self.http_endpoints, cacert=self.cacert, token=self.token, timeout=TIMEOUT_S)

    def owner(self, kind: str) -> str:
        """Returns an owner label that no other request has."""
        return f"{kind} {self.index}/{next(_requests)}"

    def take_turn(
        self, tally: Tally, lock: Lock, names: Callable[[], Sequence[str]], *, shared: bool = False, turns: int = 1
    ) -> None:
        """Acquires a lock, works for some turns, and releases it. `names` returns the resources that it protects."""
        asked = time.monotonic()
        with lock, recorded(tally, names(), lock.token, asked, lambda: lock.owned, shared=shared):
            sleep_in_real_time(turns * self.work_s)


@contextmanager
def recorded(
    tally: Tally, names: Sequence[str], token: int, asked: float, is_owned: Callable[[], bool], *, shared: bool = False
) -> Iterator[None]:
    """Records the block as a hold. The hold is empty if the client says afterwards that it has lost the lock."""
    start = time.monotonic()
    yield
    end = time.monotonic()
    tally.holds.append(Hold(names, token, start, end if is_owned() else start, asked, shared=shared))
    tally.calls += 2


@functools.cache
def lockd_http() -> Any:
    """Imports the single-file HTTP client, which is not in any package."""
    spec = importlib.util.spec_from_file_location("lockd_http", ROOT / "packaging/clients/python/lockd_http.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module
    spec.loader.exec_module(module)
    return module
