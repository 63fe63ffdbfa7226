"""Tests that locked tasks accept the base classes, arguments and options that plain tasks accept."""

from dataclasses import dataclass
from datetime import UTC, datetime
from functools import wraps

import pytest
from celery import Task

from lockd_client.celery import LockedTask, UniqueTask

pytestmark = pytest.mark.slow


class InContext(Task):  # type: ignore[misc]  # Celery has no types
    def __call__(self, *args, **kwargs):
        return ["context", self.run(*args, **kwargs)]


class Derived(UniqueTask):
    __call__ = InContext.__call__


class MixinFirst(InContext, UniqueTask):
    pass


class MixinLast(UniqueTask, InContext):
    pass


class Conditional(Derived):
    def __call__(self, depth):
        return super().__call__(depth) if depth else ["context", self.run(depth)]


class NamesTask(Task):  # type: ignore[misc]  # Celery has no types
    def __call__(self, depth):
        return ["context", Task.__call__(self, depth)]


class NamesTaskFirst(NamesTask, LockedTask):
    pass


class SkipsAncestors(LockedTask):
    def __call__(self, depth):
        return ["context", super(LockedTask, self).__call__(depth)]


class NamesGrandparent(Derived):
    def __call__(self, depth):
        return ["context", LockedTask.__call__(self, depth)]


@pytest.mark.parametrize(
    "base",
    [NamesTaskFirst, SkipsAncestors, NamesGrandparent, Derived, MixinFirst, MixinLast, Conditional, "annotation"],
)
def test_celery_task_that_overrides_the_call_method_still_takes_its_lock(broker, other, base):
    if base == "annotation":
        base, broker.app.conf.task_annotations = UniqueTask, {"job": {"__call__": InContext.__call__}}

    @broker.task(base, lock_name="level/{depth}")
    def job(self, depth):
        return [self.lock.names[0][0], *(self(depth - 1) if depth else ())]

    result = job.delay(1)
    with other.lock("level/1"):
        assert broker.deliver_all() == ["RETRY"]
    broker.deliver_all()
    assert result.result == job(1) == job.apply((1,)).result == ["context", ["level/1", "context", ["level/0"]]]


@pytest.mark.parametrize("by_name", [False, True])
def test_overridden_call_method_of_a_celery_task_can_supply_the_lock_name_argument(broker, by_name):
    class ForTenant(LockedTask):
        def __call__(self):
            return super().__call__(tenant="acme")

    class ByName(LockedTask):
        def __call__(self):
            return LockedTask.__call__(self, tenant="acme")

    base = ByName if by_name else ForTenant
    result = broker.task(base, lock_name="{tenant}", typing=False)(lambda self, tenant: self.lock.names).delay()
    broker.deliver_all()
    assert result.result == [["acme", False]]


@dataclass
class Order:
    number: int


@pytest.mark.parametrize(
    ("value", "equal", "different"),
    [
        ({1: "a"}, {1: "a"}, {"1": "a"}),
        ([1], [1], (1,)),
        ({0, 8}, {8, 0}, {0}),
        (Order(1), Order(1), Order(2)),
        ({(1, 2): 3j}, {(1, 2): 3j}, {(1, 2): 4j}),
    ],
)
def test_unique_task_with_pickled_arguments_is_deduplicated_and_keeps_them_when_postponed(
    broker, other, value, equal, different
):
    broker.app.conf.accept_content = ["json", "pickle"]
    runs = []
    job = broker.task(UniqueTask, lock_name="a")(lambda self, what: runs.append(what))
    for each in (value, equal, different):
        job.apply_async((each,), serializer="pickle")
    with other.lock("a"):
        assert broker.deliver_all() == ["RETRY"] * 2
    broker.deliver_all()
    assert runs == [value, different]


@pytest.mark.parametrize("text", ["two\nlines", "ü" * 600], ids=["control character", "too long"])
def test_celery_task_argument_that_is_invalid_in_a_lock_name_is_hashed(broker, text):
    job = broker.task(UniqueTask, unique_name="u/{text}", lock_name="l/{text}")(lambda self, text: None)
    assert job.delay(text).id == job.delay(text).id != job.delay(f"{text}!").id
    assert broker.deliver_all() == ["SUCCESS"] * 2


def test_unique_task_is_deduplicated_when_a_decorator_injects_an_argument(broker):
    def work(self, session, number):
        return [session, number]

    job = broker.task(UniqueTask, typing=False)(wraps(work)(lambda self, number: work(self, "session", number)))
    assert job.delay(1).id == job.delay(1).id != job.delay(2).id
    assert broker.deliver_all() == ["SUCCESS"] * 2


def test_unique_task_accepts_positional_options_and_unserializable_default_arguments(broker):
    job = broker.task(UniqueTask)(lambda self, number, convert=str: convert(number))
    with pytest.raises(TypeError, match="number"):
        job.delay()
    job.apply_async([1], None, None, None, job.s(), headers=None, eta=datetime.now(UTC).isoformat(), expires=600)
    assert broker.deliver_all() + broker.deliver_all() == ["SUCCESS"] * 2
