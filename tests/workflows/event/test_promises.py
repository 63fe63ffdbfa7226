"""Tests that an event's command runs alone, and counts as done only if it has succeeded.

These tests are in the gate. They look only at what the commands do and at what the service shows.
"""

import pytest

from lockd.workflows.event import State
from lockd.workflows.serving.main import event_service
from lockd_client.event import Conflict, EventClient
from tests.support.eventually import eventually
from tests.workflows.event.progress import define, has_ended, is_now, submit
from tests.workflows.serving.service import started

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("ending", ["exit 1", "kill -KILL $$"])
def test_failed_or_killed_command_has_no_follow_up_until_a_retry_succeeds(events, jobs, serve, tmp_path, ending):
    define(events, "publish", f"touch {tmp_path}/published")
    define(events, "dump", f"test -e {tmp_path}/fixed || {ending}", events=("publish",))
    serve(events)
    job = submit(events, "dump")
    has_ended(jobs, job)
    assert events.get(job.process, job.id).state is State.FAILED
    assert sum(events.counts().values()) == 1
    (tmp_path / "fixed").touch()
    events.retry(job.process, job.id)
    is_now(events, job, State.COMPLETE)
    eventually((tmp_path / "published").exists)


def test_running_command_keeps_even_readers_from_its_lock(events, serve, lockd_client):
    define(events, "dump", "exec sleep 600")
    serve(events)
    is_now(events, submit(events, "dump"), State.RUNNING)
    assert not lockd_client.try_lock("event:dump:homo_sapiens", ttl=30, shared=True).acquired


def test_python_client_can_have_an_event_refused_instead_of_queued(events, tmp_path):
    submit(events, "listed", "newt")
    with started(tmp_path, kind="event", make=event_service(events)) as service:
        client = EventClient(f"http://127.0.0.1:{service.server.http_port}/")
        with pytest.raises(Conflict):
            client.submit_event({"type": "listed", "genome": "newt"}, if_running="refuse")
    assert sum(events.counts().values()) == 1
