"""Tests that the client never evaluates a program's annotations, which may name what only a type checker imports."""

import inspect
from collections.abc import Callable
from functools import partial, wraps
from typing import TYPE_CHECKING, Any

import pytest
from celery import Celery
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from lockd_client import InvalidArgument, LockdClient
from lockd_client._runtime.signatures import signature_of
from lockd_client.celery import LockedTask, UniqueTask
from lockd_client.fence.sql import SqlFence

if TYPE_CHECKING:
    from decimal import Decimal


def job(amount: Decimal | int = 1, *, note: Decimal | str = "") -> int:
    return int(amount)


class Listener:
    def __call__(self, amount: Decimal | None = None) -> None: ...


def test_signature_has_the_parameters_of_a_function_and_evaluates_nothing() -> None:
    def function(a, b=1, /, *c, d, e=2, **f): ...

    wrapper: Any = wraps(function)(lambda *_: None)
    kinds: list[Callable[..., Any]] = [function, wrapper, partial(wrapper, 1, d=3), function.__get__(object())]
    expected = [inspect.signature(each) for each in kinds]
    evaluated = []

    def annotate(kind):
        evaluated.append(kind)
        return {}

    function.__annotate__ = wrapper.__annotate__ = annotate
    assert [signature_of(each) for each in kinds] == expected
    assert not evaluated


@pytest.mark.parametrize("callback", [job, partial(job, 2), Listener(), Listener().__call__])
def test_annotated_callback_is_accepted(lockd_client: LockdClient, callback: Callable[[], object]) -> None:
    assert lockd_client.lock("a").on_lost(callback) is callback


def test_annotated_callback_with_the_wrong_parameters_is_refused(lockd_client: LockdClient) -> None:
    def callback(amount: Decimal) -> None: ...

    with pytest.raises(InvalidArgument, match=r"callback\(amount\)"):
        lockd_client.lock("a").on_lost(callback)  # type: ignore[arg-type]  # This is the mistake.


def test_annotated_function_can_be_decorated(lockd_client: LockdClient) -> None:
    assert lockd_client.synchronized("a")(job)(2) == 2
    assert lockd_client.run_once("a", key="k")(job)(2) == 2


@pytest.mark.usefixtures("lockd_server")
@pytest.mark.parametrize("base", [LockedTask, UniqueTask])
def test_annotated_celery_task_runs(base: type) -> None:
    app = Celery(broker="memory://", set_as_current=False, fixups=[])
    app.conf.lockd_prefix = "shop/"
    task = app.task(base=base, lock_name="{amount}", shared=False)(job)
    assert task.apply([2]).get() == 2


def test_fence_accepts_a_session_with_an_annotated_method() -> None:
    class Annotated(Session):
        def connection(self, *args: Decimal, **kwargs: Any) -> Any:  # type: ignore[override]  # Only the name matters.
            return super().connection(**kwargs)

    engine, fence = create_engine("sqlite://"), SqlFence()
    fence.table.create(engine)
    with Annotated(engine) as session:
        fence.check(session, "a", 7)
        assert session.scalar(fence.table.select().with_only_columns(fence.table.c.token)) == 7
    engine.dispose()
