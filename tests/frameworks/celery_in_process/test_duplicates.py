"""Tests that a call is dropped only as the duplicate of a call to the same task that can still run."""

import logging
import threading
from datetime import UTC, datetime, timedelta

import pytest
from celery import signals
from celery.exceptions import Ignore, Reject

from lockd_client import LockdClient, Unavailable, Unsupported
from lockd_client.celery import UniqueTask
from tests.frameworks.celery_in_process.broker import refuse_records
from tests.support.eventually import eventually


@pytest.fixture
def runs():
    return []


@pytest.fixture
def job(broker, runs):
    return broker.task(UniqueTask)(lambda self, what=None: runs.append(what))


def test_different_tasks_with_one_unique_name_both_run(broker):
    jobs = [broker.task(UniqueTask, name, unique_name="{who}")(lambda self, who: self.name) for name in "ab"]
    results = [job.delay(7) for job in jobs]
    broker.deliver_all()
    assert [result.result for result in results] == ["a", "b"]


def test_dropped_duplicate_task_is_logged_as_info_or_as_a_warning_if_the_task_queued_itself(broker, caplog):
    caplog.set_level(logging.INFO, "lockd_client.celery")
    job = broker.task(UniqueTask)(lambda self: self.apply_async(countdown=1).id)
    first, _ = job.delay(), job.delay()
    broker.deliver_all()
    logged = [each for each in caplog.records if each.name == "lockd_client.celery"]
    assert [(each.levelname, first.id in each.getMessage()) for each in logged] == [("INFO", True), ("WARNING", True)]


@pytest.mark.parametrize("end", ["revoked here", "revoked elsewhere", "expired", "unknown task", "invalid"])
def test_unique_task_can_be_queued_again_after_its_message_is_revoked_expired_or_rejected(broker, job, runs, end):
    first = job.apply_async(expires=datetime.now(UTC) - timedelta(seconds=1) if end == "expired" else None)
    (message,) = broker.take()
    if end == "revoked here":
        first.revoke()
    elif end == "revoked elsewhere":
        job.backend.mark_as_revoked(first.id)
    elif end != "expired":
        (signals.task_rejected if end == "invalid" else signals.task_unknown).send(sender=broker, message=message)
    assert job.delay().id == job.delay().id != first.id
    assert (broker.deliver_all(), runs) == (["SUCCESS"], [None])


@pytest.mark.parametrize("where", ["before_start", "run"])
@pytest.mark.parametrize("error", [KeyError, Ignore, Reject])
def test_unique_task_that_raises_leaves_nothing_locked(broker, other, where, error):
    def fail(*_):
        raise error

    options = {"before_start": fail} if where == "before_start" else {}
    broker.task(UniqueTask, **options)(fail).delay()
    broker.deliver_all()
    assert list(other.list()) == []


def test_unique_task_can_be_queued_again_after_a_celery_queue_purge(broker, job, runs, server):
    for number in range(3):
        job.delay(number)
    server.advance(1)
    assert broker.app.control.purge() == 3
    results = [job.delay(number) for number in (0, 1, 2, 0, 1, 2)]
    assert (broker.deliver_all(), runs) == (["SUCCESS"] * 3, [0, 1, 2])
    assert all(result.successful() for result in results)


def test_lost_unique_task_message_is_resent_even_if_its_queue_is_never_empty(broker, job, runs, server):
    job.delay("lost")
    broker.take()
    job.delay("other")
    server.advance(121)
    job.delay("lost")
    broker.deliver_all()
    assert runs == ["other", "lost"]


def test_unique_task_waiting_in_a_worker_is_resent_only_a_few_times_and_runs_once(broker, job, runs):
    first = job.apply_async(countdown=600)
    messages = broker.take()
    for _ in range(20):
        assert job.apply_async(countdown=600).id == first.id
        messages += broker.take()
    assert 1 < len(messages) < 10
    assert min(message.headers["eta"] for message in messages) == messages[0].headers["eta"]
    for message in reversed(messages):
        broker.deliver(message)
    assert runs == [None]


def test_unique_task_is_not_deduplicated_against_a_prefetched_message_with_a_callback(broker, job, runs):
    first = job.apply_async(link=job.si("callback"))
    (message,) = broker.take()
    assert job.delay().id != first.id
    broker.deliver_all()
    broker.deliver(message)
    broker.deliver_all()
    assert runs == [None, None, "callback"]


def test_unique_task_is_not_resent_if_the_cluster_does_not_support_run_records(broker, job, monkeypatch):
    refuse_records(monkeypatch, Unsupported)
    first = job.delay()
    (message,) = broker.take()
    assert (job.delay().id, broker.take()) == (first.id, [])
    broker.deliver(message)


def test_unique_task_retried_with_new_arguments_is_deduplicated_by_the_new_arguments(broker):
    job = broker.task(UniqueTask)(lambda self, page: page if page == 2 else self.retry(args=(2,)))
    first = job.delay(1)
    broker.deliver_all()
    assert job.delay(2).id == first.id != job.delay(1).id
    assert broker.deliver_all() + broker.deliver_all() == ["SUCCESS", "RETRY", "SUCCESS"]


def test_only_the_first_unique_task_call_waits_for_lockd_during_an_outage(broker, job, monkeypatch):
    waited = []

    def time_out(*_, **__):
        waited.append(threading.current_thread())
        raise Unavailable

    with monkeypatch.context() as patch:
        for method in ("lock", "is_locked"):
            patch.setattr(LockdClient, method, time_out)
        assert len({job.delay().id for _ in range(4)}) == 4
    assert waited.count(threading.current_thread()) == 1
    eventually(lambda: job.delay().id == job.delay().id)
    assert set(broker.deliver_all()) == {"SUCCESS"}


@pytest.mark.parametrize(
    ("earlier", "later", "count"),
    [
        ({"expires": 600}, {}, 2),
        ({"expires": 600}, {"expires": 6000}, 2),
        ({"expires": 600}, {"expires": 600}, 1),
        ({}, {"expires": 600}, 1),
        ({"countdown": 6000}, {}, 2),
        ({"eta": datetime.now(UTC) + timedelta(days=1)}, {"countdown": 600}, 2),
        ({"countdown": 600}, {"countdown": 600}, 1),
    ],
)
def test_duplicate_task_is_queued_if_the_original_expires_too_soon_or_is_due_too_late(
    broker, job, earlier, later, count
):
    job.apply_async(**earlier)
    assert job.apply_async(**later).id == job.apply_async(**later).id
    assert broker.deliver_all() == ["SUCCESS"] * count
