"""Runs applications with real workers, with their locks in Redis and then in lockd, and compares what happens.

Their queues and other data stay in Redis. An application's program takes its variant, its role, and the ports for
data and for locks. A `client` speaks the protocol of `JsonProcess`, and has one call, `submit`, which asks for the work
to be done unless it is already under way. A `worker` serves the queue. The work pushes an item to the list `started`,
waits for one on `gate`, and pushes one to `done`.
"""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import redis

from tests.suites.redis_clients.libraries import HERE, php, python
from tests.suites.redis_clients.nodes import HOST
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.json_process import JsonProcess

ROUNDS = 3
LOCK_DATABASE = 1


@dataclass(frozen=True)
class Application:
    interpreter: Callable[[], list[str]]
    program: Path
    variant: str
    has_worker: bool = False
    clears_locks: bool = False
    """True if a new worker removes the locks that a killed one has left."""

    def start(self, role: str, data_port: int, lock_port: int) -> JsonProcess:
        arguments = self.program, self.variant, role, data_port, lock_port
        return JsonProcess([*self.interpreter(), *map(str, arguments)], within=2 * TIMEOUT_S)


def _python(variant: str, *requirements: str, **options: bool) -> Application:
    return Application(partial(python, *requirements), HERE / "application.py", variant, **options)


APPLICATIONS = {
    **{
        f"Laravel's {title} with {client}": Application(
            php, HERE / "application.php", f"{client.lower()}/{use}", has_worker=use == "unique"
        )
        for use, title in (
            ("unique", "ShouldBeUnique"),
            ("schedule", "withoutOverlapping()"),
            ("lock", "Cache::lock()"),
        )
        for client in ("phpredis", "Predis")
    },
    "Django's RedisCache": _python("django.core.cache.backends.redis.RedisCache"),
    "django-redis": _python("django_redis.cache.RedisCache", "django-redis==7.0.0"),
    "celery-once": _python("once", "celery-once==3.0.1", "six==1.17.0", has_worker=True),
    "celery-singleton": _python("singleton", "celery-singleton==0.3.1", has_worker=True, clears_locks=True),
}


def compare(application: Application, redis_port: int, lockd_port: int) -> str:
    """Asserts that an application does the same with both servers, and returns a summary."""
    expected = _observe(application, redis_port, redis_port)
    found = _observe(application, redis_port, lockd_port)
    assert found == expected, f"with Redis: {expected}\nwith lockd: {found}"
    return f"as with Redis, {len(found)} runs without an overlap"


def wait_for(data: redis.Redis, name: str) -> None:
    assert data.blpop([name], int(2 * TIMEOUT_S)), f"nothing arrived in {name}"


def _observe(application: Application, data_port: int, lock_port: int) -> list[Any]:
    """Submits the work twice in each round. Returns the second answer and the held lock's key and TTL for each."""
    seen = []
    with contextlib.ExitStack() as stack:
        data = stack.enter_context(redis.Redis(HOST, data_port, socket_timeout=None))
        locks = stack.enter_context(redis.Redis(HOST, lock_port, LOCK_DATABASE))
        data.flushall()

        def start(role: str) -> JsonProcess:
            return stack.enter_context(application.start(role, data_port, lock_port))

        def held() -> list[tuple[bytes, int]]:
            ttls: dict[bytes, Any] = {key: locks.ttl(key) for key in locks.scan_iter()}
            return [(key, ttl if ttl < 0 else round(ttl / 600)) for key, ttl in ttls.items()]

        first, second = start("client"), start("client")
        worker = start("worker") if application.has_worker else None
        if application.clears_locks:
            assert worker is not None
            wait_for(data, "ready")
            first.call("submit")
            wait_for(data, "started")
            worker.kill()
            assert len(held()) == 1
            start("worker")
            wait_for(data, "ready")
        for _ in range(ROUNDS):
            first.ask("submit")
            wait_for(data, "started")
            (lock,) = held()
            seen.append((second.call("submit"), lock))
            data.rpush("gate", 1)
            wait_for(data, "done")
            first.answer()
            eventually(lambda: not held())
            first, second = second, first
        assert [answer for answer, _ in seen] == ROUNDS * ["skipped"]
        assert not data.exists("started")
    return seen
