"""Today's workers finish the jobs that a release has left in each step, whether it was killed there or failed."""

import json
import subprocess
import sys
from contextlib import closing

import pytest

from lockd.workflows import event
from lockd.workflows.databases import Address
from lockd.workflows.jobs import State, WorkerPool
from lockd.workflows.settings import CommonSettings
from tests.compatibility.released import NEWEST, as_released, unpack
from tests.support.eventually import eventually
from tests.support.tiers import mostly_long
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.handover.ensembl import Ensembl, serving
from tests.workflows.handover.stepwise import retry, work

PLACES = ("datachecks", "copy", "copied", "swapped", "metadata", "recorded", "dispatch", "superseded", "events")

PROGRAM = """
import json, sys
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, "helpers")  # The release's own test helpers drive its engine.
from lockd.workflows import event
from lockd.workflows.jobs.claims import JobRef
from lockd.workflows.jobs.slots import Slots
from lockd.workflows.jobs.worker import Worker
from lockd_client import LockdClient
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.handover.stepwise import PLACES, fail, restart, work
from tests.workflows.jobs.progress import take

service = Service(Path.cwd(), LockdClient(), **json.loads(sys.argv[1]))
for place in PLACES:
    for disturb in (restart, fail):
        name = f"{disturb.__name__}_{place}"
        samples.sqlite(service.folder / "staging" / f"{name}_core_100_1.db", genes=1)
        service.submit(samples.sqlite(service.folder / "build" / f"{name}_core_100_1.db", genes=2), name)
        assert work(service, name, place, disturb).state != "SUCCEEDED"

events = event.Events(event.Settings.of({}), service.jobs, service.client)
workflow = event.build_workflow(events)
for place, step in enumerate(workflow.steps):
    unrecorded = step._replace(action=lambda run: (step.action(run), restart()))
    cut = replace(workflow, steps=(*workflow.steps[:place], unrecorded))
    job = service.jobs.get("event", events.submit({"type": "first", "genome": step.name})[0].task)
    worker = Worker(service.jobs.database, service.client, cut, outage_max=0, prepare_report=lambda _, report: report)
    assert worker.work_on(JobRef(job.number, "event", job.id), take(Slots(1, {})))
    assert service.jobs.get("event", job.id).state == "QUEUED"
"""


@pytest.mark.parametrize("commit", mostly_long([NEWEST, "e25587a5", "1d2da5d6", "19d43064", "0d7c9d06"]))
def test_jobs_that_a_release_left_in_each_step_finish_and_repeat_nothing(
    commit, code_of, lockd_client, tmp_path, monkeypatch
):
    under = as_released(code_of(commit))
    unpack(commit, tmp_path / "helpers", "tests/workflows", "tests/support")
    (tmp_path / "helpers/tests/__init__.py").touch()
    (tmp_path / "web").mkdir()
    process = {"command": ["sh", "-c", f"echo $EVENT_GENOME.$EVENT_PROCESS >> {tmp_path}/runs"]}
    processes = {"first": {**process, "events": ["next"]}, "next": process}
    (tmp_path / "process_lookup.json").write_text(json.dumps(processes))
    (tmp_path / "event_lookup.json").write_text(json.dumps({name: [name] for name in processes}))
    monkeypatch.chdir(tmp_path)
    with serving(Ensembl()) as announced:
        settings = {"event_uri": announced.url, "dispatch_targets": f"core=sqlite:///{tmp_path}/web/"}
        subprocess.run([*under, sys.executable, "-c", PROGRAM, json.dumps(settings)], check=True)
        service = Service(tmp_path, lockd_client, 0, **settings)
        with closing(service.jobs.database):
            finish_handovers(service, announced)
            finish_events(service)
            assert service.workers.stop()


def finish_handovers(service: Service, announced: Ensembl) -> None:
    for name in (f"{how}_{place}" for place in PLACES for how in ("restart", "fail")):
        if name.startswith("fail"):
            retry(service, name)
        job = work(service, name)
        assert job.state is State.SUCCEEDED, job.message
        assert job.progress_complete == job.progress_total == 4
        assert [each["type"] for each in announced.posted if each["genome"] == name] == ["new_genome", "new_assembly"]
        for folder in ("staging", "web"):
            (file,) = (service.folder / folder).glob(f"*{name}_*")
            assert samples.genes(Address.of(f"sqlite:///{file}")) == 2


def finish_events(service: Service) -> None:
    workflow = event.build_workflow(event.Events(event.Settings.of({}), service.jobs, service.client))
    workers = WorkerPool(service.jobs, workflow, CommonSettings(jobs_uri=""), prepare_report=lambda _, report: report)
    workers.start()
    try:
        eventually(lambda: [job.state for job in service.jobs.list(kind="event").jobs] == [State.SUCCEEDED] * 4)
    finally:
        workers.stop()
    runs = (service.folder / "runs").read_text().split()
    assert sorted(runs) == ["events.first", "events.next", "process.first", "process.next"]
