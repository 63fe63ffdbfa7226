"""Tests that a redelivery completes whatever a fault has interrupted between a task's return and its acknowledgement.

Each case runs with a plain task that has `acks_late`, and with locked tasks, which must complete at least as much.
"""

import uuid
import warnings
from collections import Counter
from contextlib import suppress

import pytest
from celery import Task, chain, chord, signals
from celery.result import GroupResult
from kombu.exceptions import OperationalError

from lockd_client import Lock, Unavailable
from lockd_client.celery import LockedTask, UniqueTask

pytestmark = pytest.mark.slow

HANDLERS = ("on_success", "after_return", "on_failure", "on_retry")
SIGNALS = ("task_success", "task_postrun")
AFTER_SUCCESS = ("store_result", "on_success", "task_success", "after_return", "task_postrun", "process_cleanup")
STEPS = {
    "task": AFTER_SUCCESS,
    "chain": ("send_task", *AFTER_SUCCESS),
    "link": ("send_task", "store_result"),
    "chord": ("on_chord_part_return", "restore", "incr", "send_task", *AFTER_SUCCESS),
    "failure": ("store_result", "send_task", "on_failure", "after_return"),
    "retry": ("send_task", "store_result", "on_retry"),
}
"""What Celery does after the body, for each kind of work. The acknowledgement is lost in every case."""


class Experiment:
    """Runs one piece of work, whose last delivery meets a fault and is then repeated."""

    def __init__(self, broker, base, monkeypatch):
        self.broker, self.monkeypatch, self.done = broker, monkeypatch, Counter[str]()
        self.fault = None
        handlers = {name: lambda *_, name=name: self.step(name) for name in HANDLERS}
        self.job = broker.task(base, f"job-{uuid.uuid4()}", acks_late=True, **handlers)(
            lambda task, value: self.work(task, value)  # Celery needs a function.
        )
        self.follower = broker.task(Task, f"follower-{uuid.uuid4()}")(lambda _, value: self.done.update(["follower"]))

    def work(self, task, value):
        if value == "failure":
            raise KeyError
        if value == "retry" and not task.request.retries:
            raise task.retry(countdown=0)
        return value

    def step(self, name):
        if self.fault is not None and self.fault[0] == name:
            raise self.fault[1]
        self.done[name] += 1

    def send(self, kind):
        first, follower = self.job.s(kind), self.follower.s()
        if kind == "chain":
            return chain(first, follower, app=self.broker.app).delay()
        if kind == "chord":
            result = chord([self.job.s("other"), first], follower, app=self.broker.app).delay()
            other, last = self.broker.take()
            self.broker.deliver(other)
            self.done.clear()
            return result, last
        return first.apply_async(**{"link": {"link": follower}, "failure": {"link_error": follower}}.get(kind, {}))

    def run(self, kind, step, error):
        """Returns the steps that were completed, and the final state."""
        receivers = {name: lambda name=name, **_: self.step(name) for name in SIGNALS}
        for name, receiver in receivers.items():
            getattr(signals, name).connect(receiver)
        try:
            sent = self.send(kind)
            result, message = sent if kind == "chord" else (sent, *self.broker.take())
            self.deliver_with_fault(message, step, error)
            message.delivery_info["redelivered"] = True
            self.broker.deliver(message)
        finally:
            for name, receiver in receivers.items():
                getattr(signals, name).disconnect(receiver)
        self.broker.deliver_all()
        return set(self.done), result.state

    def deliver_with_fault(self, message, step, error):
        def fail(*_, **__):
            raise error

        owners = {"send_task": self.broker.app, "restore": GroupResult}
        with self.monkeypatch.context() as patch, warnings.catch_warnings(), suppress(SystemExit, error):
            warnings.simplefilter("ignore")  # Celery warns of an exception outside the body.
            patch.setattr(self, "fault", (step, error))
            if step not in (*HANDLERS, *SIGNALS):
                patch.setattr(owners.get(step, self.job.backend), step, fail)
            self.broker.deliver(message)


FURTHER_FAULT = pytest.mark.long("injects another fault at a step that the gate interrupts")


def cases():
    for kind, steps in STEPS.items():
        for step in steps:
            # Celery hides a signal receiver's exception from everyone, and acknowledges the message.
            for error in (SystemExit,) if step in SIGNALS else (SystemExit, OperationalError, ConnectionError):
                is_repeated = kind in ("chain", "chord") and step in AFTER_SUCCESS[1:]
                is_unlikely = error is OperationalError and step != "send_task"  # It comes from the broker.
                yield pytest.param(kind, step, error, marks=FURTHER_FAULT if is_repeated or is_unlikely else ())


@pytest.mark.parametrize(("kind", "step", "error"), list(cases()))
def test_redelivered_locked_task_completes_whatever_a_plain_task_completes(broker, monkeypatch, kind, step, error):
    steps, state = Experiment(broker, Task, monkeypatch).run(kind, step, error)
    if step == "store_result":
        assert state == ("FAILURE" if kind == "failure" else "SUCCESS")
        assert ("follower" in steps) == (kind not in ("task", "retry"))
    for base in (LockedTask, UniqueTask):
        assert Experiment(broker, base, monkeypatch).run(kind, step, error) == (steps, state)


def test_failures_to_store_a_result_do_not_count_towards_run_attempts(broker, monkeypatch):
    experiment = Experiment(broker, LockedTask, monkeypatch)
    result = experiment.send("task")
    (message,) = broker.take()
    for _ in range(experiment.job.run_attempts + 1):
        experiment.deliver_with_fault(message, "store_result", ConnectionError)
    broker.deliver(message)
    assert result.result == "task"


def test_chain_continues_if_lockd_is_unreachable_when_its_task_returns(broker, monkeypatch):
    release, experiment = Lock.release, Experiment(broker, LockedTask, monkeypatch)

    def release_without_answer(lock, **options):
        release(lock, **options)
        raise Unavailable

    result = experiment.send("chain")
    monkeypatch.setattr(Lock, "release", release_without_answer)
    assert (broker.deliver_all() + broker.deliver_all(), result.state) == (["SUCCESS"] * 2, "SUCCESS")


def test_message_counts_as_handled_if_the_worker_runs_inside_an_except_block(broker):
    runs = []
    broker.task(LockedTask)(lambda self: runs.append(1)).delay()
    (message,) = broker.take()
    try:
        raise KeyError
    except KeyError:
        broker.deliver(message)
    broker.deliver(message)
    assert runs == [1]
