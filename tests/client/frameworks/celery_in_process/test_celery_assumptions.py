"""Checks the private names and the undocumented behaviour of Celery and kombu that `lockd_client.celery` relies on.

They can change in any release, so run these tests after an upgrade. The tests use plain Celery, and each section names
the modules that need to change if one of its tests fails.
"""

import inspect
import uuid
from collections.abc import Iterator
from typing import Any
from unittest.mock import MagicMock

import pytest
from celery import Celery, Task, beat, signals
from celery.app.control import Control
from celery.utils.threads import LocalStack
from celery.worker import state
from celery.worker.control import Panel
from celery.worker.request import Request
from kombu.asynchronous.timer import Timer
from kombu.connection import Connection
from kombu.transport import redis

from lockd_client.celery import LockedTask, SingleScheduler, UniqueTask


@pytest.fixture
def app() -> Iterator[Celery]:
    with Celery(broker="memory://", backend="cache+memory://", set_as_current=False, fixups=[]) as app:
        app.conf.task_default_queue = uuid.uuid4().hex
        yield app


@pytest.fixture
def job(app: Celery) -> Any:
    @app.task(shared=False, lazy=False, name="job", expires=3600)
    def job(what=None):
        return what

    return job


def take_message(app: Celery) -> Any:
    with app.connection_for_read() as connection:
        return connection.default_channel.basic_get(app.conf.task_default_queue, no_ack=True)


def private_names(cls: type) -> set[str]:
    return {name for name in dir(cls) if name.startswith("_") and not name.endswith("__")}


@pytest.mark.parametrize(
    ("ours", "theirs"), [(LockedTask, Task), (UniqueTask, Task), (SingleScheduler, beat.PersistentScheduler)]
)
def test_private_names_of_our_subclasses_override_none_of_celerys(ours, theirs):
    defined = set(vars(ours)) - {"_app", "_exec_options"}  # Celery itself sets these on a class that it binds.
    assert defined & private_names(theirs) == set()


# ---- _waiting and _expiry


def test_request_has_no_apply_result_until_it_is_given_to_the_pool(app, job):
    job.delay()
    request = Request(take_message(app), app=app)
    assert (request._apply_result, request.time_start, request.acknowledged) == (None, None, False)
    request.execute_using_pool(MagicMock())
    assert request._apply_result is not None


def test_expired_request_is_announced_through_announce_revoked(app, job):
    class Spy(Request):  # type: ignore[misc]  # Celery has no types.
        def _announce_revoked(self, reason, terminated, signum, expired):
            announced.append((reason, terminated, signum, expired))
            self._already_revoked = True

    announced: list[object] = []
    result = job.apply_async(expires=600)
    message = take_message(app)
    message.headers["expires"] = "2000-01-01T00:00:00+00:00"
    request = Spy(message, app=app)
    assert [request.revoked(), request.revoked()] == [True, True]
    assert announced == [("expired", False, None, True)]
    assert (result.state, request.acknowledged) == ("PENDING", False)


def test_strategy_creates_requests_of_the_tasks_class_and_reports_them_as_received(app, job):
    class Own(Request):  # type: ignore[misc]  # Celery has no types.
        pass

    def on_received(request, **_):
        received.append(request)

    received: list[object] = []
    job.Request = Own
    job.apply_async(countdown=600)
    handle = job.start_strategy(app, MagicMock())
    assert list(inspect.signature(handle).parameters)[:3] == ["message", "body", "ack"]
    signals.task_received.connect(on_received)
    try:
        handle(take_message(app), None, MagicMock(), MagicMock(), [])
    finally:
        signals.task_received.disconnect(on_received)
    assert [isinstance(each, Own) for each in received] == [True]


# ---- _revocations


@pytest.mark.parametrize(
    ("command", "first"), [("revoke", "task_id"), ("terminate", "signal"), ("revoke_by_stamped_headers", "headers")]
)
def test_worker_looks_up_its_revoking_commands_in_the_panel(command, first):
    assert list(inspect.signature(Panel.data[command]).parameters)[:2] == ["state", first]


def test_every_way_of_revoking_by_id_goes_through_the_revoke_method_of_the_apps_control(app):
    assert "control" not in vars(app)
    app.control_cls = lambda app: Control(app)
    app.control.revoke = MagicMock()
    app.AsyncResult("a").revoke()
    app.control.terminate("b")
    app.GroupResult("group", [app.AsyncResult("c")]).revoke()
    assert [call.args[0] for call in app.control.revoke.call_args_list] == ["a", "b", ["c"]]


def test_revoke_command_names_its_tasks_in_the_argument_task_id(app):
    app.control.broadcast = MagicMock()
    app.control.revoke(["a", "b"])
    assert app.control.broadcast.call_args.kwargs["arguments"]["task_id"] == ["a", "b"]


def test_checking_a_revoked_request_acknowledges_it_and_sends_the_signal_once(app, job):
    def on_revoked(sender, request, **_):
        revoked.append((sender.name, request.id, request.headers["ticket"]))

    revoked: list[object] = []
    result = job.apply_async(headers={"ticket": "7"})
    request = Request(take_message(app), app=app)
    assert not request.revoked()
    state.revoked.add(result.id)
    signals.task_revoked.connect(on_revoked)
    try:
        assert [request.revoked(), request.revoked()] == [True, True]
    finally:
        signals.task_revoked.disconnect(on_revoked)
    assert (revoked, request.acknowledged) == ([("job", result.id, "7")], True)


def test_timer_passes_a_tuple_of_arguments_to_a_delayed_call():
    function = MagicMock()
    Timer().call_after(600, function, ("a", "b"))()
    function.assert_called_once_with("a", "b")


# ---- _delivery


def test_request_is_popped_from_the_tasks_stack_after_all_handlers_and_signals(app):
    class Stack(LocalStack):  # type: ignore[misc]  # Celery has no types.
        def pop(self):
            events.append("pop")
            return super().pop()

    def run():
        events.append("run")

    def on_postrun(**_):
        events.append("task_postrun")

    events: list[str] = []
    handlers = {name: lambda *_, name=name: events.append(name) for name in ("on_success", "after_return")}
    job = app.task(shared=False, lazy=False, name="job", **handlers)(run)
    job.request_stack = Stack()
    signals.task_postrun.connect(on_postrun)
    try:
        job.apply(throw=True)
    finally:
        signals.task_postrun.disconnect(on_postrun)
    assert events == ["run", "on_success", "after_return", "task_postrun", "pop"]


# ---- unique_task


def test_exec_options_hold_the_options_of_the_tasks_decorator(job):
    assert job._get_exec_options()["expires"] == 3600
    assert {"queue", "exchange", "routing_key"} <= set(job._get_exec_options())


def test_header_of_a_task_checks_its_arguments_without_running_it(job):
    assert job.__header__("a") != "a"
    with pytest.raises(TypeError):
        job.__header__("a", "b")


def test_only_dump_pydantic_arguments_changes_the_arguments_of_a_call(app, job):
    """Versions of Celery that have no such hook send the arguments as they are."""
    hooks = {name for name in private_names(Task) if "pydantic" in name}
    assert hooks <= {"_dump_pydantic_arguments"}
    job._dump_pydantic_arguments = lambda args, kwargs: (["dumped"], kwargs)
    job.delay("model")
    assert take_message(app).decode()[0] == ["dumped" if hooks else "model"]


# ---- _queued


def test_memory_channel_shows_the_messages_of_a_queue_with_the_newest_last(app, job):
    sent = [job.delay().id for _ in range(2)]
    with app.connection_for_read() as connection:
        queue = connection.default_channel._queue_for(app.conf.task_default_queue).queue
        assert [message["headers"]["id"] for message in queue] == sent


def test_redis_channel_pushes_a_message_to_the_front_of_the_list_that_q_for_pri_names(monkeypatch):
    client = MagicMock()
    client.pipeline.return_value.__enter__.return_value = client
    monkeypatch.setattr(redis.Channel, "_create_client", lambda *_, **__: client)
    monkeypatch.setattr(redis.Channel, "_get_client", MagicMock())  # It rejects the oldest redis-py that lockd allows.
    with Connection("redis://127.0.0.1:1") as connection:
        channel = connection.default_channel
        for priority in channel.priority_steps:
            channel._put("queue", {"properties": {"priority": priority}})
        keys = [channel.global_keyprefix + channel._q_for_pri("queue", each) for each in channel.priority_steps]
        with channel.conn_or_acquire() as acquired:
            assert acquired is client
    assert [call.args[0] for call in client.lpush.call_args_list] == keys
    assert len(set(keys)) == len(keys)


# ---- beat


def test_scheduler_reads_the_last_runs_again_after_its_heap_is_reset(app, job):
    app.conf.update(beat_schedule={"entry": {"task": "job", "schedule": 3600}}, result_expires=None)
    scheduler = beat.Scheduler(app)
    scheduler.apply_entry = MagicMock()
    scheduler.producer = None
    scheduler.tick()
    (event,) = scheduler._heap
    scheduler.schedule["entry"].last_run_at -= event.entry.schedule.run_every / 2
    scheduler._heap = None
    scheduler.tick()
    assert scheduler._heap[0].time == pytest.approx(event.time - 1800, abs=600)
