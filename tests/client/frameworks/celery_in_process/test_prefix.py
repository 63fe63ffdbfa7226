"""Tests that whatever could skip another application's work requires a prefix."""

import pytest

from lockd_client import InvalidArgument
from lockd_client.celery import LockedTask, SingleScheduler, UniqueTask


@pytest.fixture(autouse=True)
def _without_prefix(broker):
    for layer in broker.app.conf.maps:  # Celery 5.6 also copies early settings to its defaults.
        if "lockd_prefix" in layer:
            del layer["lockd_prefix"]


def test_beat_without_a_prefix_is_refused(broker, tmp_path):
    beat = SingleScheduler(broker.app, schedule_filename=str(tmp_path / "schedule"))
    with pytest.raises(InvalidArgument, match="lockd_prefix is not set"):
        beat.tick()
    beat.close()


def test_unique_task_with_a_generated_name_is_not_queued_without_a_prefix(broker):
    job = broker.task(UniqueTask)(lambda self: "done")
    with pytest.raises(InvalidArgument, match="lockd_prefix is not set"):
        job.delay()
    assert broker.take() == []


@pytest.mark.parametrize(("base", "options"), [(LockedTask, {}), (UniqueTask, {"unique_name": "shop/job"})])
def test_task_that_another_application_cannot_drop_needs_no_prefix(broker, base, options):
    broker.task(base, **options)(lambda self: "done").delay()
    (message,) = broker.take()
    assert broker.deliver(message).result == "done"
