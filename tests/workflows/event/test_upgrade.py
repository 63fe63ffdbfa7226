"""Tests that the eHive jobs which release 0.11 has queued, started or abandoned go on after an upgrade.

That release abandoned the ready jobs of an event at its time limit, by marking them as failed.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from lockd.workflows.event import Events, Settings, State
from lockd_client import LockdClient
from lockd_client.event import EventClient
from tests.compatibility.released import as_released
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually
from tests.support.ports import free_port
from tests.workflows.event.hives import Hive
from tests.workflows.event.progress import define, has_ended, is_now, says
from tests.workflows.event.worker import working

pytestmark = [pytest.mark.long("runs an older release"), pytest.mark.external]

RELEASE = "44382b68"
EVENTS = (
    ("limited", "rye"),  # 1 is abandoned before any worker has claimed it.
    ("limited", "barley"),  # 2 has one finished and one abandoned part.
    ("limited", "oat"),  # 3 has one running and one abandoned part.
    ("limited", "oat"),  # 4 is queued.
    ("unlimited", "wheat"),  # 5 is running.
    ("unlimited", "wheat"),  # 6 is queued.
)


@contextmanager
def released_service(code: Path, folder: Path, cluster: Cluster) -> Iterator[EventClient]:
    """Runs the release's event service on the lookup files and the job database in a folder, and then kills it."""
    port = free_port(beside=1)
    url = f"http://127.0.0.1:{port + 1}/"
    command = [*as_released(code), sys.executable, "-m", "lockd", "event", "serve", "--listen", f"127.0.0.1:{port}"]
    environment = cluster.environment() | {"LOCKD_ENDPOINTS": cluster.nodes[1].endpoint}

    def is_ready() -> bool:
        with suppress(httpx.TransportError):
            return httpx.get(f"{url}readyz", trust_env=False).is_success
        return False

    with subprocess.Popen([*command, "--data-dir", str(folder)], cwd=folder, env=environment) as process:
        try:
            eventually(is_ready, every_s=0.2)
            yield EventClient(url)
        finally:
            process.kill()


def submit_events(service: EventClient, lockd: LockdClient, hive: Hive) -> None:
    """Brings EVENTS into their states. Their locks keep the time limits from starting until the fans exist."""
    with lockd.lock_all(["event:limited:barley", "event:limited:oat"], ttl=600):
        for type, genome in EVENTS:
            service.submit_event({"type": type, "genome": genome})
        for id, parts in {2: ["DONE", "READY"], 3: ["RUN", "READY"]}.items():
            hive.fan_out(id, parts)
            hive.set(id, "DONE")
    eventually(lambda: hive.jobs()[5] == "READY")
    hive.fan_out(5, ["READY"])
    hive.set(5, "DONE")
    eventually(lambda: list(hive.jobs().values()).count("FAILED") == 3)
    eventually(lambda: {each.name.split(":")[2] for each in lockd.list("event:")} == {"oat", "wheat"})


def test_queued_running_and_abandoned_ehive_jobs_of_0_11_finish_once_and_in_order(
    code_of, hive, tmp_path, lockd_client, request
):
    hive.wait_for("merge", "dump_dna")  # The release's queued jobs deadlock a pipeline with this rule.
    process = {"hive_uri": hive.address.uri, "analysis": "dump_dna"}
    processes = {"limited": process | {"time_limit": 1}, "unlimited": process}
    lookups = {"process_lookup": processes, "event_lookup": {name: [name] for name in processes}}
    for name, content in lookups.items():
        (tmp_path / f"{name}.json").write_text(json.dumps(content))
    with (
        running(tmp_path / "lockd", 1) as cluster,
        cluster.client() as client,
        released_service(code_of(RELEASE), tmp_path, cluster) as service,
    ):
        submit_events(service, client, hive)
    before = hive.jobs()
    (busy,) = (id for id, status in before.items() if status == "RUN")

    jobs = request.getfixturevalue("jobs")  # Today's code must not be the first to open the job database.
    events = Events(Settings.of({name: str(tmp_path / f"{name}.json") for name in lookups}), jobs, lockd_client)
    define(events, "limited", time_limit=None)
    stored = [events.get(name, str(id)) for id, (name, _) in enumerate(EVENTS, 1)]
    rye, barley, oat, next_oat, *_ = stored
    request.getfixturevalue("serve")(events)
    says(events, next_oat, f"Running in eHive: job {busy} of part")
    assert hive.jobs() == before

    hive.set(busy, "READY")  # Its worker has died.
    for job in (rye, barley):
        has_ended(jobs, job)
    for job in (rye, barley, oat):
        assert "time limit" in is_now(events, job, State.FAILED).message
        events.retry(job.process, job.id)
    with working(hive.address) as started:
        for job in stored:
            is_now(events, job, State.COMPLETE)
    assert sorted(started) == [id for id, status in before.items() if status != "DONE"]
    for earlier, later in ((3, 4), (5, 6)):
        children = hive.execute("SELECT job_id FROM job WHERE prev_job_id = :id", id=earlier)
        assert max(started.index(row.job_id) for row in children) < started.index(later)
