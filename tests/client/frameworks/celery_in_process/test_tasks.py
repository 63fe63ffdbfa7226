"""Tests the locking of LockedTask and UniqueTask."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import Celery, chain, group
from celery.exceptions import Reject, SoftTimeLimitExceeded
from celery.worker.request import Request
from kombu.exceptions import OperationalError

from lockd.testing import InProcessLockd
from lockd_client import InvalidArgument, LockdClient, LockLost, Unavailable
from lockd_client._holds.hold_changes import TicketState
from lockd_client._holds.lock_state import LockState
from lockd_client.celery import LockedTask, UniqueTask, get_client
from tests.client.frameworks.celery_in_process.broker import Broker, break_publishing, make_unreachable
from tests.support.cluster import running

# ---- LockedTask


@pytest.mark.slow
def test_a_task_is_postponed_without_using_up_its_retries(broker: Broker, other: LockdClient) -> None:
    @broker.task(LockedTask, lock_name="prices/{supplier}/{year}", max_retries=0)
    def job(self: Any, supplier: str, year: int = 2000) -> object:
        return [self.lock.names[0][0], self.request.retries]

    result = job.delay("acme")
    with other.lock("prices/acme/2000"):
        for _ in range(3):
            assert broker.deliver_all() == ["RETRY"]
        job.delay(supplier="other")
        postponed, free = broker.take()
        assert postponed.headers["eta"]
        assert broker.deliver(free).state == "SUCCESS"
    assert broker.deliver(postponed).id == result.id
    assert (result.result, job.lock) == (["prices/acme/2000", 0], None)


@pytest.mark.slow
def test_lock_slots_limits_concurrent_celery_tasks_and_a_redelivered_message_waits(broker: Broker) -> None:
    @broker.task(LockedTask, lock_slots=2)
    def job(self: Any) -> object:
        slots = list(self.lock.slots)
        if deliveries:
            with ThreadPoolExecutor(1) as pool:
                for message in deliveries.pop(0):
                    states.append(pool.submit(broker.deliver, message).result().state)
        return slots

    results, states = [job.delay() for _ in range(3)], list[str]()
    first, second, third = broker.take()
    deliveries = [[first, second], [third]]  # While the first runs, and then while the second runs too.
    broker.deliver(first)
    assert states == ["PENDING", "RETRY", "SUCCESS"]
    assert [result.result for result in results[:2]] == [[0], [1]]


def test_a_task_is_postponed_while_lockd_is_unreachable(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    broker.task(LockedTask)(lambda self: None).delay()
    with monkeypatch.context() as patch:
        make_unreachable(patch)
        assert broker.deliver_all() == ["RETRY"]
    assert broker.deliver_all() == ["SUCCESS"]


@pytest.mark.slow
def test_celery_message_that_cannot_be_postponed_is_requeued(
    broker: Broker, other: LockdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker.task(LockedTask)(lambda self: None).delay()
    break_publishing(broker, monkeypatch)
    with other.lock("celery/task/job"):
        raised = Request(broker.take()[0], app=broker.app).execute().exception.exc
    assert isinstance(raised, Reject)
    assert raised.requeue


def test_a_task_that_lost_its_lock_fails(broker: Broker, server: InProcessLockd) -> None:
    result = broker.task(LockedTask)(lambda self: server.lose(self.lock)).delay()
    assert broker.deliver_all() == ["FAILURE"]
    assert isinstance(result.result, LockLost)


@pytest.mark.parametrize("base", [LockedTask, UniqueTask])
def test_direct_and_eager_celery_task_calls_take_the_lock(broker: Broker, base: type) -> None:
    @broker.task(base)
    def job(self: Any) -> object:
        if self.request.is_eager and not self.request.retries:
            raise self.retry()
        return self.lock.owned

    assert job() is True
    broker.app.conf.task_always_eager = True
    assert job.delay().result is True


def test_invalid_lock_name_or_option_is_named_in_the_error(broker: Broker) -> None:
    job = broker.task(LockedTask, lock_name="prices/{suplier}")(lambda self, supplier: None)
    with pytest.raises(
        InvalidArgument, match=r"lock_name 'prices/{suplier}' of job does not fit its arguments \(supplier\)"
    ):
        job("acme")
    app = Celery(set_as_current=False, fixups=[])
    app.conf.lockd_options = {"endpoint": "a"}
    with pytest.raises(InvalidArgument, match="lockd_options has the unknown key 'endpoint'"):
        get_client(app)


# ---- UniqueTask


@pytest.mark.slow
def test_unique_task_calls_with_equal_arguments_are_queued_once_until_the_task_ends(broker: Broker) -> None:
    @broker.task(UniqueTask)
    def job(self: Any, what: object, fast: bool = False) -> object:
        return job.delay(what).id

    first = job.delay(({2: "a", 10: "b"},))
    assert job.delay(what=[{10: "b", 2: "a"}], fast=False).id == first.id
    second = job.delay("other")
    assert broker.deliver_all() == ["SUCCESS", "SUCCESS"]
    assert (first.result, second.result, broker.take()) == (first.id, second.id, [])
    assert job.delay("other").id != second.id
    broker.deliver_all()


@pytest.mark.slow
def test_queue_while_running_lets_one_duplicate_be_queued_while_a_unique_task_runs(broker: Broker) -> None:
    @broker.task(UniqueTask, queue_while_running=True, unique_name="reindex")
    def job(self: Any, again: bool) -> object:
        return [job.delay(False).id for _ in range(2 * again)]

    first = job.delay(True)
    assert broker.deliver_all() == ["SUCCESS"]
    assert first.result[0] == first.result[1] != first.id
    assert broker.deliver_all() == ["SUCCESS"]


@pytest.mark.slow
def test_duplicates_are_not_queued_while_the_task_is_postponed_or_retried(broker: Broker, other: LockdClient) -> None:
    @broker.task(UniqueTask, unique_name="a", autoretry_for=(KeyError,))
    def job(self: Any) -> None:
        if not self.request.retries:
            raise KeyError

    first = job.delay()
    with other.lock("a"):
        assert broker.deliver_all() == ["RETRY"]
    for state in ("RETRY", "SUCCESS"):
        assert job.delay().id == first.id
        assert broker.deliver_all() == [state]


@pytest.mark.slow
def test_unique_task_succeeds_even_if_its_deduplication_lock_has_expired_or_was_taken_over(
    broker: Broker, server: InProcessLockd
) -> None:
    job = broker.task(UniqueTask, unique_name="a", queue_ttl=100)(lambda self: len(server.holders("a/job/queued")))
    first = job.delay()
    server.advance(90)
    assert job.delay().id == first.id
    server.advance(15)
    assert job.delay().id != first.id
    expired, valid = broker.take()
    assert [broker.deliver(message).result for message in (expired, valid, valid)] == [1, 1, 1]


@pytest.mark.slow
def test_unique_task_waits_for_a_running_duplicate_even_with_free_semaphore_slots(
    broker: Broker, other: LockdClient
) -> None:
    broker.task(UniqueTask, unique_name="a", lock_slots=3)(lambda self: None).delay()
    with other.lock("a"):
        assert broker.deliver_all() == ["RETRY"]
    assert broker.deliver_all() == ["SUCCESS"]


@pytest.mark.slow
def test_last_task_of_a_celery_chain_runs_even_if_a_duplicate_is_queued(broker: Broker) -> None:
    job = broker.task(UniqueTask)(lambda self, what: what)
    last = chain(job.si(1), job.si(2), app=broker.app).delay()
    job.delay(2)
    assert broker.deliver_all() + broker.deliver_all() == ["SUCCESS"] * 3
    assert last.result == 2


@pytest.mark.slow
@pytest.mark.parametrize("state", [LockState, TicketState])
@pytest.mark.parametrize("error", [Unavailable, SoftTimeLimitExceeded])
def test_celery_task_is_retried_if_acquiring_its_lock_fails_with_an_outage_or_a_time_limit(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, state: type, error: type
) -> None:
    broker.task(UniqueTask)(lambda self: None).delay()
    with monkeypatch.context() as patch:
        make_unreachable(patch, state, error)
        assert broker.deliver_all() == ["RETRY"]
    assert broker.deliver_all() == ["SUCCESS"]


def test_failure_to_publish_a_unique_task_leaves_nothing_locked(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    break_publishing(broker, monkeypatch)
    with pytest.raises(OperationalError):
        broker.task(UniqueTask)(lambda self: None).delay()


def test_expired_unique_task_message_leaves_nothing_locked(broker: Broker) -> None:
    job = broker.task(UniqueTask)(lambda self: None)
    job.apply_async(expires=datetime.now(UTC) - timedelta(seconds=1))
    assert broker.deliver_all() == ["REVOKED"]


@pytest.mark.slow
def test_task_deduplication_is_skipped_in_a_celery_group_or_while_lockd_is_unreachable(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = broker.task(UniqueTask)(lambda self: None)
    group([job.s(), job.s()], app=broker.app).delay()
    with monkeypatch.context() as patch:
        make_unreachable(patch)
        job.delay()
    assert broker.deliver_all() == ["SUCCESS"] * 3


@pytest.mark.slow
def test_worker_with_another_access_token_takes_over_a_unique_tasks_lock(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    tokens = [{"name": name, "role": "lock"} for name in ("web", "workers")]
    with running(tmp_path, 1, tls="none", auth={"tokens": [{"name": "admin", "role": "admin"}, *tokens]}) as cluster:
        web, worker = Broker(cluster.endpoints()[0]), Broker(cluster.endpoints()[0])
        worker.app.conf.task_default_queue = web.app.conf.task_default_queue
        jobs = []
        for broker, token in ((web, "web"), (worker, "workers")):
            broker.app.conf.lockd_options |= cluster.secured.credentials(token)
            jobs.append(broker.task(UniqueTask, unique_name="a", worker_identity="workers")(lambda self: None))
        with get_client(web.app) as client, get_client(worker.app):
            first = jobs[0].delay()
            with client.lock("a"):
                assert worker.deliver_all() == ["RETRY"]
            assert jobs[0].delay().id == first.id
            assert worker.deliver_all() == ["SUCCESS"]
            assert list(client.list()) == []
    assert [record.getMessage() for record in caplog.records if record.name == "lockd_client.celery"] == []


# ---- extras


@pytest.mark.slow
@pytest.mark.parametrize("extra", ["celery", "django"])
def test_import_error_for_a_missing_package_extra_shows_the_pip_install_command(extra: str) -> None:
    program = f"import sys; sys.modules[{extra!r}] = None; import lockd_client.{extra}"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert f"-m pip install '{extra}>=" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("has_name", [True, False], ids=["current message", "message without the name"])
def test_celery_message_with_the_fencing_token_of_an_unrelated_lock_does_not_take_it_over(
    broker: Broker, other: LockdClient, has_name
) -> None:
    broker.task(UniqueTask, unique_name="a")(lambda self: None).delay()
    (message,) = broker.take()
    other.unlock(int(message.headers["lockd_ticket"]))
    unrelated = other.try_lock("billing", ttl=600).token
    message.headers["lockd_ticket"] = str(unrelated)
    if not has_name:
        del message.headers["lockd_ticket_name"]
    assert broker.deliver(message).state == "SUCCESS"
    assert other.unlock(unrelated).released
