"""Tests that the decorators and `close()` work in an application's subclass of a client."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any

import pytest

from lockd_client import ClientClosed, Lock, LockdClient, current_lock
from tests.support.eventually import TIMEOUT_S, eventually


def test_synchronized_calls_an_overridden_lock_method_only_with_computed_names(lockd_server):
    tenant: ContextVar[str] = ContextVar("tenant")

    class TenantClient(LockdClient):
        def lock(self, name: str, *arguments: Any, **options: Any) -> Lock:
            return super().lock(f"{tenant.get()}/{name}", *arguments, **options)

    with TenantClient(lockd_server.endpoint) as client:
        work = client.synchronized(lambda name: name)(lambda name: client.is_locked(f"acme/{name}"))
        tenant.set("acme")
        assert work("a")


def test_decorated_function_can_lock_again_if_the_lock_method_returns_a_wrapper(lockd_server):
    class WrappingClient(LockdClient):
        @contextmanager
        def lock(self, *arguments: Any, **options: Any) -> Iterator[Lock]:  # type: ignore[override]  # It is a wrapper.
            with super().lock(*arguments, **options) as lock:
                yield lock

    with WrappingClient(lockd_server.endpoint) as client:

        @client.synchronized("a")
        def work() -> object:
            with client.lock("b"):
                return current_lock().names

        assert work() == (("a", False),)


def test_close_keeps_the_lock_of_a_running_function_if_calls_share_a_lock_object(lockd_server, in_thread):
    started, may_end = threading.Event(), threading.Event()
    client = lockd_server.client()
    client.lock = cache(client.lock)

    @client.synchronized("a")
    def work() -> None:
        started.set()
        assert may_end.wait(TIMEOUT_S)

    working = in_thread(work)
    eventually(started.is_set)
    client.close()
    with pytest.raises(ClientClosed):
        work()
    may_end.set()
    working.result(TIMEOUT_S)
    assert not lockd_server.client().is_locked("a")


def test_subclass_can_use_common_private_names(lockd_server):
    class Service(LockdClient):
        def start(self) -> None:
            self._running = True

        def _close(self) -> None:
            self._running = False

    with Service(lockd_server.endpoint) as client:
        client.start()
        assert client.synchronized("a")(client.is_locked)("a")
    with pytest.raises(ClientClosed):
        client.is_locked("a")
