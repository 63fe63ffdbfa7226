"""Tests that a task's work is locked in whatever way an override of `__call__()` reaches it."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar

import pytest
from celery import Task

from lockd_client import InvalidArgument
from lockd_client.celery import LockedTask, UniqueTask

tenant = ContextVar[str]("tenant")


def in_thread(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


def run_directly(task, *args):
    return task.run(*args)


WAYS = {
    "helper": run_directly,
    "base class": LockedTask.__call__,
    "Celery's class": lambda task, *args: Task.__call__(task, *args),  # Workers replace that method.
    "class attribute": lambda task, *args: type(task).run(task, *args),
    "original function": lambda task, *args: task.__wrapped__(*args),
    "run in a thread": lambda task, *args: in_thread(task.run, *args),
    "base class in a thread": lambda task, *args: in_thread(LockedTask.__call__, task, *args),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_task_is_locked_and_runs_once_however_its_override_reaches_the_body(broker, other, way):
    class Branching(UniqueTask):
        def __call__(self, name):
            return WAYS[way](self, name) if name else super().__call__(name)

    held = []
    job = broker.task(Branching, lock_name="{name}")(lambda self, name: held.append(other.is_locked(name)))
    job.delay("a")
    with other.lock("a"):
        assert broker.deliver_all() == ["RETRY"]
    (message,) = broker.take()
    assert [broker.deliver(message).state for _ in range(2)] == ["SUCCESS"] * 2
    job("a")
    assert held == [True, True]


def test_class_based_task_without_a_run_method_is_locked(broker, other):
    class Report(LockedTask):
        name = "report"

        def __call__(self):
            return self.lock is not None and self.lock.owned

    result = broker.app.register_task(Report()).delay()
    with other.lock("celery/task/report"):
        assert broker.deliver_all() == ["RETRY"]
    assert (broker.deliver_all(), result.result) == (["SUCCESS"], True)


def test_call_method_that_is_replaced_after_binding_is_locked(broker):
    job = broker.task(LockedTask)(lambda self: self.lock.owned)
    type(job).__call__ = run_directly
    result = job.delay()
    assert (broker.deliver_all(), result.result) == (["SUCCESS"], True)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["helper", "base class", "Celery's class"])
def test_task_whose_lock_name_needs_the_overrides_context_is_postponed_despite_autoretry_and_except(broker, other, way):
    class ForTenant(LockedTask):
        def get_lock_name(self, args, kwargs):
            return tenant.get()

        def __call__(self):
            token = tenant.set("acme")
            with suppress(Exception):
                WAYS[way](self)
            tenant.reset(token)
            return self.lock and self.lock.owned  # The lock lasts until the override returns.

    retries = []
    job = broker.task(ForTenant, autoretry_for=(Exception,))(lambda self: retries.append(self.request.retries))
    result = job.delay()
    with other.lock("acme"):
        assert broker.deliver_all() == ["RETRY"]
    assert (broker.deliver_all(), result.result, retries) == (["SUCCESS"], True, [0])


@pytest.mark.slow
@pytest.mark.parametrize("way", ["helper", "base class"])
@pytest.mark.parametrize("base", [LockedTask, UniqueTask])
def test_task_waits_for_the_lock_of_an_argument_that_its_override_has_changed(broker, other, base, way):
    class Normalising(base):  # type: ignore[misc, valid-type]  # The base is a parameter.
        def __call__(self, name):
            return WAYS[way](self, name.lower())

    job = broker.task(Normalising, lock_name="{name}")(lambda self, name: [other.is_locked(x) for x in ("a", "A")])
    result = job.delay("A")
    with other.lock("a"):
        assert [broker.deliver_all() for _ in range(4)] == [["RETRY"]] * 4
    assert (broker.deliver_all(), result.result) == (["SUCCESS"], [True, way == "helper"])


def test_override_that_calls_its_base_class_twice_keeps_both_locks_until_it_returns(broker, other):
    class Batch(LockedTask):
        def __call__(self, name):
            super().__call__(name)
            super().__call__("b")
            return [other.is_locked(each) for each in (name, "b")]

    result = broker.task(Batch, lock_name="{name}")(lambda self, name: None).delay("a")
    assert broker.deliver_all() == ["SUCCESS"]
    assert result.result == [True, True]


def test_task_keeps_its_lock_if_the_override_passes_objects_that_name_no_lock(broker):
    class Loading(LockedTask):
        def __call__(self, order):
            return self.run(object())

    result = broker.task(Loading, lock_name="{order[id]}")(lambda self, order: self.lock.names).delay({"id": "a"})
    assert (broker.deliver_all(), result.result) == (["SUCCESS"], [["a", False]])


def test_coroutine_task_holds_its_lock_until_the_override_has_awaited_it(broker):
    class Awaiting(LockedTask):
        def __call__(self):
            assert inspect.iscoroutinefunction(self.run)
            return asyncio.run(self.run("acme"))

    @broker.task(Awaiting, lock_name="{name}", typing=False)
    async def job(self, name):
        await asyncio.sleep(0)
        return self.lock.owned

    result = job.delay()
    assert (broker.deliver_all(), result.result) == (["SUCCESS"], True)


def test_override_that_cannot_be_locked_and_never_calls_run_fails(broker):
    class Bypassing(LockedTask):
        def __call__(self):
            return self.__wrapped__("acme")

    result = broker.task(Bypassing, lock_name="{name}", typing=False)(lambda self, name: name).delay()
    assert broker.deliver_all() == ["FAILURE"]
    assert isinstance(result.result, InvalidArgument)
    assert "job took no lock: its __call__() did not call run()" in str(result.result)


def test_calling_run_outside_a_task_call_takes_no_lock(broker):
    assert broker.task(LockedTask)(lambda self: self.lock).run() is None
