"""A workload in which redis-py, set up as in docs/clients/redis.md, competes with the Python client for one lock."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from redis import exceptions
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

from tests.suites.faults.workloads.host import ClientHost
from tests.support.eventually import TIMEOUT_S, eventually, sleep_in_real_time
from tests.support.load import Caller, Workload
from tests.support.tally import Hold, Tally

REDIS = "redis/"
NAME = f"{REDIS}job"
TTL_S = 3.0
"""This is short, because a lock stays held for its TTL if the reply that grants it is lost."""

FAILOVER_ERRORS = (exceptions.ConnectionError, exceptions.TimeoutError)
"""As with Redis itself, a call can fail with these errors during a failover."""


@asynccontextmanager
async def redis(host: ClientHost) -> AsyncIterator[Workload]:
    """redis-py finds its node through Sentinel, and polls for a lock that the Python client wants too."""
    options: dict[str, Any] = {"socket_timeout": 2, "socket_connect_timeout": 2, "retry": Retry(NoBackoff(), 0)}
    if host.cacert:
        options |= {"ssl": True, "ssl_ca_certs": host.cacert, "password": host.token}
    addresses = [(address, int(port)) for address, port in (each.split(":") for each in host.redis_endpoints)]
    locks = Sentinel(addresses, sentinel_kwargs=options, **options).master_for("mymaster")

    def try_turn(tally: Tally) -> bool:
        lock, asked = locks.lock(NAME, timeout=TTL_S), time.monotonic()
        tally.calls += 1
        try:
            if not lock.acquire(blocking=False):
                tally.refusals += 1
                return False
        except FAILOVER_ERRORS:
            return False
        start = time.monotonic()
        sleep_in_real_time(host.work_s)
        tally.holds.append(Hold([NAME], 0, start, min(time.monotonic(), asked + TTL_S), asked, "redis-py"))
        with suppress(*FAILOVER_ERRORS):
            try:
                lock.release()
            except exceptions.LockNotOwnedError:
                assert time.monotonic() > asked + TTL_S, "the lock was lost before its TTL had passed"
        return True

    def poll(tally: Tally) -> None:
        eventually(lambda: try_turn(tally), 2 * TIMEOUT_S, every_s=host.work_s)

    def wait(tally: Tally) -> None:
        host.take_turn(tally, client.lock(NAME, host.ttl), lambda: [NAME])
        sleep_in_real_time(5 * host.work_s)  # A steady queue would starve the Redis clients.

    callers: dict[str, Caller] = {"redis-py": poll}
    if host.index == 0:
        callers["rival of redis-py"] = wait
    with host.client() as client:
        yield Workload(callers, interval_s=4 * host.work_s)
