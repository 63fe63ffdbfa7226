"""Today's event jobs understand the records of swaps, rollbacks and drops that release 0.21 wrote, and the reverse."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from lockd.workflows import event, handover
from lockd.workflows.jobs import WrongState
from tests.compatibility.released import as_released, unpack
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.inline import run_job

RELEASE = "7c99af26"

START = """
import sys
from pathlib import Path
from unittest.mock import patch

sys.path.insert(0, "helpers")  # The release's own test helpers drive its engine.
from lockd.workflows import event, handover
from lockd.workflows.steps import Failed, Stopped
from lockd_client import LockdClient
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.inline import run_job

service = Service(Path.cwd(), LockdClient())
events = event.Events(event.Settings.of({}), service.jobs, service.client)

def hand_over(genome, token, genes=3, assembly=1):
    source = samples.sqlite(Path.cwd() / token / f"{genome}_core_100_{assembly}.db", genes=genes)
    service.submit(source, token)
    run_job(service.jobs, service.client, handover.build_workflow(service.settings), token)

def work(genome):
    uri = f"sqlite:///{Path.cwd()}/staging/{genome}_core_100_1.db"
    (job,) = events.submit({"type": "other", "genome": genome, "database_uri": uri}, id=genome)
    run_job(service.jobs, service.client, event.build_workflow(events), job.task)
    return events.get(job.process, job.id)

def cut_off(genome):
    with patch("lockd.workflows.subprocesses.run", side_effect=Stopped):
        work(genome)
"""

LEAVE_JOBS = """
for genome in ("untouched", "identical", "withdrawn", "dropped"):
    hand_over(genome, f"first-{genome}")
    cut_off(genome)
hand_over("identical", "identical")
with patch("lockd.workflows.handover.steps.metadata._load", side_effect=Failed("no metadata")):
    hand_over("withdrawn", "withdrawn", genes=4)
hand_over("dropped", "dropped", assembly=2)
"""


@pytest.fixture
def service(lockd_client, tmp_path, monkeypatch) -> Iterator[Service]:
    (tmp_path / "event_lookup.json").write_text(json.dumps({"other": ["dump"]}))
    (tmp_path / "process_lookup.json").write_text(json.dumps({"dump": {"command": "true"}}))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LOCKD_ENDPOINTS", ",".join(lockd_client.endpoints))
    service = Service(tmp_path, lockd_client)
    with closing(service.jobs.database):
        yield service


@pytest.fixture
def run_as_released(service, code_of) -> Callable[[str], object]:
    under = as_released(code_of(RELEASE))
    unpack(RELEASE, service.folder / "helpers", "tests/workflows", "tests/support")
    (service.folder / "helpers/tests/__init__.py").touch()
    return lambda program: subprocess.run([*under, sys.executable, "-c", START + program], check=True)


def test_jobs_that_0_21_left_running_fail_for_each_change_that_it_recorded(service, run_as_released):
    run_as_released(LEAVE_JOBS)
    events = event.Events(event.Settings.of({}), service.jobs, service.client)
    for job in service.jobs.list(kind="event").jobs:
        run_job(service.jobs, service.client, event.build_workflow(events), job.id)
    jobs = {job.labels["genome"]: event.view_of(job) for job in service.jobs.list(kind="event").jobs}
    assert jobs.pop("untouched").state is event.State.COMPLETE
    assert {job.state for job in jobs.values()} == {event.State.FAILED}
    kinds = {job.correction["handover"]: job.correction["kind"] for job in jobs.values() if job.correction}
    assert kinds == {"identical": "REPLACED", "withdrawn": "ROLLED_BACK", "dropped": "DROPPED"}
    with pytest.raises(WrongState, match="handover:dropped has dropped"):
        events.retry("dump", jobs["dropped"].id)


def test_event_service_of_0_21_notices_a_swap_that_todays_handover_has_recorded(service, run_as_released):
    def hand_over(token: str, genes: int) -> None:
        service.submit(samples.sqlite(service.folder / token / "moss_core_100_1.db", genes=genes), token)
        run_job(service.jobs, service.client, handover.build_workflow(service.settings), token)

    hand_over("first", 3)
    run_as_released("cut_off('moss')")
    hand_over("second", 4)
    run_as_released("assert work('moss').correction['handover'] == 'second'")
