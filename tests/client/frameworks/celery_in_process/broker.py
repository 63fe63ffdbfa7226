"""Runs Celery tasks in this process, by passing messages from an in-memory broker to Celery's own tracer."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from celery import Celery
from celery.worker.request import Request
from kombu.exceptions import OperationalError

from lockd_client import LockdClient, Unavailable
from lockd_client._holds.lock_state import LockState


class Broker:
    """An application with an in-memory queue, whose messages a test delivers one at a time."""

    def __init__(self, endpoint: str) -> None:
        self.app = Celery(broker="memory://", backend="cache+memory://", set_as_current=False, fixups=[])
        self.app.conf.update(
            lockd_options={"endpoints": endpoint}, lockd_prefix="celery/", task_default_queue=uuid.uuid4().hex
        )
        self.connection = self.app.connection_for_read()

    def task(self, base: type, name: str = "job", **options: Any) -> Any:
        def decorate(function: Any) -> Any:
            function.__name__ = "job"  # Celery cannot make a task of a function named <lambda>.
            return self.app.task(base=base, bind=True, shared=False, lazy=False, name=name, **options)(function)

        return decorate

    def take(self) -> list[Any]:
        """Removes and returns the queued messages."""
        channel = self.connection.default_channel
        return list(iter(lambda: channel.basic_get(self.app.conf.task_default_queue, no_ack=True), None))

    def deliver(self, message: Any) -> Any:
        """Runs a message as a worker does, and returns its AsyncResult."""
        message.accept, message._decoded_cache = {message.content_type}, None  # Each delivery is decoded afresh.
        request = Request(message, app=self.app)
        request.execute()
        return self.app.AsyncResult(request.id)

    def deliver_in_thread(self, message: Any) -> Any:
        """Runs a message as another worker does, which lets a running task call this."""
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(self.deliver, message).result()

    def deliver_all(self) -> list[str]:
        return [self.deliver(message).state for message in self.take()]


def make_unreachable(monkeypatch: pytest.MonkeyPatch, state: type = LockState, error: type = Unavailable) -> None:
    def acquire(*_: object, **__: object) -> Any:
        yield from ()
        raise error

    monkeypatch.setattr(state, "acquire", acquire)


def break_publishing(broker: Broker, monkeypatch: pytest.MonkeyPatch, error: type = OperationalError) -> None:
    def send_task(*_: object, **__: object) -> None:
        raise error("the broker is down")

    monkeypatch.setattr(broker.app, "send_task", send_task)


def refuse_records(monkeypatch: pytest.MonkeyPatch, error: type) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise error

    def acquire(state: LockState, *args: Any, **kwargs: Any) -> Any:
        if state.spec.run:
            raise error
        return (yield from original(state, *args, **kwargs))

    original = LockState.acquire
    monkeypatch.setattr(LockState, "acquire", acquire)
    for method in ("runs", "run_record"):
        monkeypatch.setattr(LockdClient, method, refuse)
