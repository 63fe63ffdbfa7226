"""Tests `lockd event` against a real service that has no workers."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from sqlalchemy import update

from lockd.cli import exits, main
from lockd.cli.output import terminal
from lockd.workflows.event import Events
from lockd.workflows.jobs import tables
from lockd.workflows.serving.main import event_service
from lockd_client.event import Conflict, EventClient
from tests.cli.command import Process
from tests.client.fake_node import FakeNode
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.event.hives import Hive
from tests.workflows.serving.service import Service, started


@pytest.fixture
def service(tmp_path: Path, events: Events) -> Iterator[Service]:  # noqa: F811
    with started(tmp_path, kind="event", make=event_service(events)) as found:
        yield found


def environment(service: Service) -> dict[str, str]:
    return {"LOCKD_EVENT": f"127.0.0.1:{service.server.grpc_port}"}


def run(service: Service, *arguments: str) -> Result:
    result = CliRunner(env=environment(service)).invoke(main, ["event", *arguments])
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result


def test_event_cli_can_show_and_delete_the_jobs_of_a_submitted_event(service: Service) -> None:
    submitted = run(service, "submit", "new_assembly", "homo_sapiens", "--field", "event_id=17", "--field", "by=ann")
    first, second = (line.split() for line in submitted.stdout.splitlines())
    assert (first[0], second[0]) == ("dump_dna", "dump_peptide")
    shown = json.loads(run(service, "get", *first, "-o", "json").stdout)
    event = {"type": "new_assembly", "genome": "homo_sapiens", "event_id": 17, "by": "ann"}
    assert (shown["event"], shown["state"]) == (event, "SUBMITTED")
    assert "homo_sapiens" in run(service, "get", *first).stdout
    assert run(service, "delete", *first).exit_code == exits.USAGE  # There is no terminal to confirm on.
    assert run(service, "delete", *first, "--yes").exit_code == 0
    assert run(service, "get", *first).exit_code == exits.ANSWER_IS_NO
    left = json.loads(run(service, "list", "--genome", "homo_sapiens", "-o", "json").stdout)["jobs"]
    assert [each["process"] for each in left] == ["dump_peptide"]


@pytest.mark.slow
def test_event_cli_says_that_an_event_was_repeated_and_shows_the_reports_of_its_job(service: Service) -> None:
    first, second = (run(service, "submit", "listed", "mus", "--field", "event_id=17") for _ in range(2))
    assert first.stderr == ""
    assert "had already been submitted" in second.stderr
    job = first.stdout.split()
    run(service, "cancel", *job)
    assert "WARN: Event cancelled before it started" in run(service, "get", *job).stdout
    assert json.loads(run(service, "get", *job, "-o", "json").stdout)["reports"][0]["level"] == "WARN"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (("unheard_of", "x"), exits.DATA, "unheard_of"),
        (("new_assembly", "x", "--field", "event_id"), exits.USAGE, "NAME=VALUE"),
        (("new_assembly", "x", "--field", "at=[9007199254740993]"), exits.USAGE, "beyond 2^53"),
        (("new_assembly", "x", "--field", "share=NaN"), exits.DATA, "event.share"),
        (("new_assembly", "x", "--field", "uri=mysql://u:s3cret@h/x"), exits.DATA, "contains a password"),
    ],
)
def test_rejected_event_is_reported_with_the_reason(
    service: Service, arguments: tuple[str, ...], code: int, said: str
) -> None:
    result = run(service, "submit", *arguments)
    assert result.exit_code == code, result.stderr
    assert said in result.stderr
    assert "s3cret" not in result.output


@pytest.mark.slow
def test_event_list_prints_one_line_per_job_at_80_columns(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    submitted = run(service, "submit", "broken", "homo_sapiens").stdout.splitlines()
    submitted += run(service, "submit", "new_assembly", "mus_musculus").stdout.splitlines()
    monkeypatch.setattr(terminal, "width", lambda: 80)
    heading, *rows = run(service, "list").stdout.splitlines()
    assert sorted(" ".join(row.split()[:2]) for row in rows) == sorted(submitted)
    assert max(map(len, [heading, *rows])) <= 80


@pytest.mark.slow
def test_event_list_suggests_the_exact_name_of_a_genome(service: Service) -> None:
    run(service, "submit", "broken", "mus_musculus")
    listed = run(service, "list", "--genome", "M. musculus")
    assert listed.stdout == ""
    assert listed.stderr == "no matching jobs; --genome takes an exact name, such as mus_musculus\n"


@pytest.mark.slow
def test_event_list_state_filter_accepts_the_state_names_of_database_handovers(service: Service) -> None:
    run(service, "submit", "broken", "homo_sapiens")
    for state in ("queued", "submitted"):
        assert "  queued  " in run(service, "list", "--state", state).stdout
    assert run(service, "list", "--state", "succeeded").stdout == ""


@pytest.mark.slow
def test_duplicate_event_submit_fails_when_the_if_running_option_is_refuse(service: Service) -> None:
    assert run(service, "submit", "new_assembly", "homo_sapiens").exit_code == 0
    result = run(service, "submit", "new_assembly", "homo_sapiens", "--if-running", "refuse")
    assert result.exit_code == exits.ANSWER_IS_NO, result.stderr
    assert "nothing was changed" in result.stderr


@pytest.mark.slow
def test_event_follow_exits_when_the_last_job_ends(service: Service) -> None:
    arguments = ("event", "submit", "new_assembly", "homo_sapiens", "--follow")
    with FakeNode() as node, Process(node, *arguments, env=environment(service)) as follows:
        said = {follows.line(), follows.line()}
        assert {line.partition(" ")[0] for line in said} == {"dump_dna", "dump_peptide"}
        for job in service.jobs.list(kind="event").jobs:
            service.jobs.delete("event", job.id)
        code, _, error = follows.end()
    assert code == exits.ANSWER_IS_NO, error
    assert "2 of 2 jobs did not succeed" in error


@pytest.mark.slow
def test_event_list_shows_ehive_jobs_created_outside_lockd_only_if_given_a_process_name(
    service: Service,
    hive: Hive,  # noqa: F811
) -> None:
    id = hive.job("dump_dna", "FAILED")
    hive.execute(f"INSERT INTO log_message (job_id, msg, message_class) VALUES ({id}, 'no\nspace', 'WORKER_ERROR')")
    assert f"dump_dna  {id}  " in run(service, "list", "dump_dna").stdout
    assert "failed: no\\nspace\n" in run(service, "get", "dump_dna", str(id)).stdout
    assert "no matching jobs" in run(service, "list").stderr
    assert "cannot be read" in run(service, "list", "away").stderr


@pytest.mark.slow
def test_failed_event_job_can_be_retried_from_the_cli_and_the_python_client(service: Service) -> None:
    def fail() -> None:
        with service.jobs.database.writing() as connection:
            connection.execute(update(tables.jobs).values(state="FAILED", ended_ms=1))

    job = run(service, "submit", "broken", "homo_sapiens").stdout.split()
    refused = run(service, "retry", *job)
    assert refused.exit_code == exits.ANSWER_IS_NO
    assert "only a failed or cancelled job can be retried" in refused.stderr
    fail()
    assert json.loads(run(service, "retry", *job, "-o", "json").stdout)["state"] == "SUBMITTED"
    client = EventClient(f"http://127.0.0.1:{service.server.http_port}/")
    with pytest.raises(Conflict):
        client.retry_job(*job)
    fail()
    assert client.retry_job(*job)["status"] == "submitted"


@pytest.fixture
def failed(service: Service) -> list[str]:
    """Returns the ids of two jobs of the process `fail` for one genome, which have both run and failed."""
    ids = [run(service, "submit", "broken", "newt").stdout.split()[1] for _ in range(2)]
    with service.jobs.database.writing() as connection:
        values = {"state": "FAILED", "ended_ms": 1, "fence": 1, "memory": {"under_way": False}}
        connection.execute(update(tables.jobs).values(**values, created_ms=tables.jobs.c.number))
    return ids


@pytest.mark.slow
def test_retry_of_an_older_job_needs_a_confirmation(service: Service, failed: list[str]) -> None:
    older, newer = failed
    asked = run(service, "retry", "fail", older)
    assert asked.exit_code == exits.USAGE  # There is no terminal to confirm on.
    assert f"fail {older} is older than job {newer}, which has already run for newt" in asked.stderr
    assert run(service, "retry", "fail", older, "--yes").stdout == f"fail {older}\n"


@pytest.mark.slow
def test_python_client_retries_an_older_job_only_out_of_order(service: Service, failed: list[str]) -> None:
    client = EventClient(f"http://127.0.0.1:{service.server.http_port}/")
    with pytest.raises(Conflict, match="set out_of_order"):
        client.retry_job("fail", failed[0])
    assert client.retry_job("fail", failed[0], out_of_order=True)["status"] == "submitted"


@pytest.mark.slow
def test_several_jobs_are_retried_oldest_first_or_not_at_all(service: Service, failed: list[str]) -> None:
    older, newer = failed
    queued = run(service, "submit", "broken", "toad").stdout.split()[1]
    assert run(service, "retry", "fail", newer, queued).exit_code == exits.ANSWER_IS_NO
    assert run(service, "retry", "fail", newer, older).stdout == f"fail {older}\nfail {newer}\n"
    assert f"queued: Waiting for fail {older} to end" in run(service, "get", "fail", newer).stdout


@pytest.mark.slow
def test_job_cancelled_through_the_event_service_cli_is_shown_as_cancelled(service: Service) -> None:
    submitted = run(service, "submit", "new_assembly", "homo_sapiens")
    first, second = (line.split() for line in submitted.stdout.splitlines())
    assert run(service, "cancel", *first).stdout.startswith(f"{' '.join(first)}: cancelled")
    states = [json.loads(run(service, "get", *job, "-o", "json").stdout)["state"] for job in (first, second)]
    assert states == ["CANCELLED", "SUBMITTED"]
    assert json.loads(run(service, "cancel", *first, "-o", "json").stdout)["state"] == "CANCELLED"
    assert run(service, "cancel", first[0], "999").exit_code == exits.ANSWER_IS_NO


@pytest.mark.slow
@pytest.mark.parametrize("output", ["text", "json"])
def test_event_list_says_that_there_are_more_jobs_only_if_there_are(service: Service, output: str) -> None:
    for genome in ("genome_1", "genome_2"):
        run(service, "submit", "new_assembly", genome)
    cut = run(service, "list", "dump_dna", "-n", "1", "-o", output)
    assert "genome_2" in cut.stdout
    assert "genome_1" not in cut.stdout
    assert cut.stderr == "There are more jobs than the 1 shown. To see more, pass -n 10.\n"
    assert run(service, "list", "dump_dna", "-n", "2", "-o", output).stderr == ""


@pytest.mark.slow
def test_event_list_says_when_it_omits_older_jobs_of_other_programs(service: Service, hive: Hive, monkeypatch):  # noqa: F811
    monkeypatch.setattr("lockd.workflows.event.service.FOREIGN_MAX", 1)
    hive.job("dump_dna", "FAILED")
    assert run(service, "list", "dump_dna").stderr == ""
    hive.job("dump_dna", "FAILED")
    assert "older jobs of dump_dna that other programs created are not" in run(service, "list", "dump_dna").stderr


@pytest.mark.slow
def test_event_field_is_read_from_a_file_only_if_that_is_json(service: Service, tmp_path: Path) -> None:
    file = tmp_path / "genes"
    file.write_text("ENSG01\nENSG02\n")
    assert "must be JSON" in run(service, "submit", "listed", "x", "--field", f"genes@{file}").stderr
    file.write_text('["ENSG01", "ENSG02"]')
    submitted = run(service, "submit", "listed", "x", "--field", f"genes@{file}", "--field", "by=@ann", "-o", "json")
    (job,) = json.loads(submitted.stdout)["jobs"]
    assert job["event"] == {"type": "listed", "genome": "x", "genes": ["ENSG01", "ENSG02"], "by": "@ann"}
