"""Tests `lockd handover` against a real service that has no workers."""

import asyncio
import json
import re
import time
import zipfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from lockd.cli import exits, main
from lockd.cli.output import progress, terminal
from lockd.cli.workflows.client import as_dict
from lockd.cli.workflows.handover import _activity, _follow
from lockd.config import Auth
from lockd.workflows import handover
from lockd.workflows.jobs import Level
from lockd.workflows.serving.callers import TokenAuth
from lockd.workflows.settings import LockdSettings
from lockd_client.proto import handover_pb2 as pb
from tests.cli.command import NOWHERE, Process
from tests.cli.handovers import WHO, environment, run
from tests.client.fake_node import FakeNode
from tests.support.node import running
from tests.workflows.handover import samples
from tests.workflows.serving import credentials
from tests.workflows.serving.service import Service, serving, started

MOUSE = "mus_musculus_core_100_39"
ROWS = "Copying rows: 45.3%, about 1h59m left for the rows"


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    for name in (samples.CORE, MOUSE):
        samples.sqlite(tmp_path / f"{name}.db")
    with started(tmp_path) as found:
        yield found


def submit(service: Service, folder: Path, name: str = samples.CORE) -> str:
    result = run(service, "submit", f"sqlite:///{folder}/{name}.db", *WHO)
    assert result.exit_code == 0, result.stderr
    return result.stdout.strip()


@pytest.mark.slow
def test_cli_shows_a_submitted_database_handover_until_it_is_deleted(service: Service, tmp_path: Path) -> None:
    token = submit(service, tmp_path)
    for what in (token, samples.CORE):
        shown = run(service, "get", what).stdout
        assert re.search(rf"ID +{token}", shown)
        assert "new genes" in shown
    assert samples.CORE in run(service, "list").stdout
    assert run(service, "delete", token).exit_code == exits.USAGE  # There is no terminal to confirm on.
    assert run(service, "delete", token, "--yes").exit_code == 0
    assert "no matching handovers" in run(service, "list").stderr
    assert run(service, "get", token).exit_code == exits.ANSWER_IS_NO


@pytest.mark.slow
def test_rejected_handover_is_reported_with_the_reason(service: Service, tmp_path: Path) -> None:
    result = run(service, "submit", f"sqlite:///{tmp_path}/nothing_core_100_1.db", *WHO)
    assert result.exit_code == exits.DATA
    assert "does not exist" in result.stderr


@pytest.mark.slow
def test_password_is_rejected_in_the_uri_and_read_from_a_prompt(service: Service) -> None:
    result = run(service, "submit", f"mysql://ann:s3cret@127.0.0.1:1/{MOUSE}", *WHO)
    assert result.exit_code == exits.DATA
    assert "pass -p" in result.stderr
    result = run(service, "submit", "-p", f"mysql://ann@127.0.0.1:1/{MOUSE}", *WHO, input="s3cret\n")
    assert result.exit_code == exits.DATA  # The service tried the URI, and found no server.
    assert "127.0.0.1:1" in result.stderr
    assert "s3cret" not in result.output


@pytest.mark.slow
@pytest.mark.parametrize("option", ["-p", "--target-password"])
def test_password_is_not_put_into_a_path_that_contains_an_at_sign(service: Service, option: str) -> None:
    uri = f"sqlite:////a@b/{MOUSE}.db"
    result = run(service, "submit", uri, "--target", uri, option, *WHO, input="s3cret\n")
    assert f"{option} requires a user" in result.stderr
    assert not service.rejected


@pytest.mark.slow
def test_password_in_the_target_is_rejected_with_advice_that_works(service: Service, tmp_path: Path, monkeypatch):
    source = f"mysql://ann@127.0.0.1:1/{MOUSE}"
    result = run(service, "submit", source, "--target", "mysql://bob:s3cret@127.0.0.1:1/", *WHO)
    assert result.exit_code == exits.DATA
    assert "pass --target-password" in result.stderr
    received: dict[str, str] = {}

    def check(_settings: object, given: dict[str, str], _prefixes: object) -> None:
        received.update(given)
        raise handover.Rejected("src_uri", "is only a test")

    monkeypatch.setattr(handover, "check", check)
    options = ("-p", "--target", "mysql://bob@127.0.0.1:1/", "--target-password")
    run(service, "submit", source, *options, *WHO, input="first\nsec@nd\n")
    assert received["src_uri"] == f"mysql://ann:first@127.0.0.1:1/{MOUSE}"
    assert received["tgt_uri"] == "mysql://bob:sec%40nd@127.0.0.1:1/"


@pytest.mark.slow
def test_spreadsheet_given_as_a_bulk_file_is_named_as_such(service: Service, tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "friday.xlsx", "w") as workbook:
        workbook.writestr("[Content_Types].xml", "<Types/>")
    result = run(service, "bulk", str(tmp_path / "friday.xlsx"), *WHO)
    assert result.exit_code == exits.DATA
    assert "friday.xlsx is a spreadsheet" in result.stderr
    assert "save the sheet as CSV" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("caller", "goes_on"), [("ann", True), ("eve", False)])
async def test_bulk_submit_goes_on_after_a_denied_database_but_not_after_a_denied_role(tmp_path, caller, goes_on):
    lines = "\n".join(samples.sqlite(tmp_path / f"{name}.db").uri for name in (samples.CORE, MOUSE))
    tokens = credentials.token("ann", "lock", "elsewhere/"), credentials.token("eve", "read")
    async with running(auth=Auth(tokens=tokens)) as node:
        callers = TokenAuth(LockdSettings(endpoints=(f"127.0.0.1:{node.port}",)))
        async with serving(tmp_path, callers=callers) as service:
            env = {"LOCKD_TOKEN": credentials.secret(caller)}
            result = await asyncio.to_thread(run, service, "bulk", "-", *WHO, input=lines, env=env)
    assert result.exit_code == exits.NOPERM
    assert ("2 of 2 handovers were refused" in result.stderr) == goes_on
    assert ("this requires lock" in result.stderr) != goes_on


@pytest.mark.slow
def test_repeating_a_bulk_submit_creates_no_duplicates(service: Service, tmp_path: Path) -> None:
    lines = [
        "# Friday",
        f"sqlite:///{tmp_path}/{samples.CORE}.db new genes and more",
        json.dumps({"src_uri": f"sqlite:///{tmp_path}/{MOUSE}.db", "comment": "new assembly"}),
        f"sqlite:///{tmp_path}/nothing_core_100_1.db x",
    ]
    file = tmp_path / "friday.txt"
    file.write_text("\n".join(lines))
    for word in ("submitted", "exists"):
        result = run(service, "bulk", str(file), "--contact", "ann@example.org")
        assert result.exit_code == exits.DATA
        assert [line.split("  ")[0].strip() for line in result.stdout.splitlines()] == [word, word]
        assert "line 4" in result.stderr
    listed = json.loads(run(service, "list", "-o", "json").stdout)["handovers"]
    assert [each["comment"] for each in listed] == ["new assembly", "new genes and more"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("sqlite:////x", "line 2 has no comment"),
        ("Friday", "line 2 does not start with a URI"),
        ("{", "line 2 is not valid JSON"),
        ('{"uri": "x"}', "uri is not a handover field"),
    ],
)
def test_bulk_handover_submits_nothing_if_an_input_line_is_malformed(
    service: Service, tmp_path: Path, line: str, said: str
) -> None:
    text = f"sqlite:///{tmp_path}/{samples.CORE}.db new genes\n{line}\n"
    result = run(service, "bulk", "-", "--contact", "ann@example.org", input=text)
    assert result.exit_code == exits.DATA, result.stderr
    assert said in result.stderr
    assert "no matching handovers" in run(service, "list").stderr


@pytest.mark.slow
def test_handover_summary_command_shows_only_the_latest_handover_of_each_database(
    service: Service, tmp_path: Path
) -> None:
    submit(service, tmp_path)
    last = submit(service, tmp_path)
    mouse = submit(service, tmp_path, MOUSE)
    found = json.loads(run(service, "summary", "ann@example.org", "-o", "json").stdout)["handovers"]
    assert [each["token"] for each in found] == [last, mouse]


@pytest.mark.slow
def test_follow_prints_each_report_and_exits_when_the_handover_ends(service: Service, tmp_path: Path) -> None:
    token = submit(service, tmp_path)
    service.report(token, Level.INFO, "Datachecks passed")
    with FakeNode() as node, Process(node, "handover", "get", token, "--follow", env=environment(service)) as follows:
        assert follows.line().endswith("  Datachecks passed\n")
        service.report(token, Level.WARN, "the copy is slow")
        assert follows.line().endswith("  WARN: the copy is slow\n")
        service.report(token, Level.WARN, "run GRANT ALL ON `a\\_%`.*\x1b")  # The statement must work when pasted.
        assert follows.line().endswith("run GRANT ALL ON `a\\_%`.*\\x1b\n")
        service.jobs.delete("handover", token)
        code, _, said = follows.end()
    assert code == exits.ANSWER_IS_NO, said
    assert "was not handed over" in said


@pytest.mark.slow
def test_get_shows_the_current_phase_unless_it_is_the_latest_report(service: Service, tmp_path: Path) -> None:
    token = submit(service, tmp_path)
    service.run(token, "datachecks", "Checksumming the source: 1 of 2 tables")
    assert "Activity   Checksumming the source: 1 of 2 tables\n" in run(service, "get", token).stdout
    service.report(token, Level.INFO, "Datachecks passed")
    assert run(service, "get", token).stdout.count("Datachecks passed") == 1


@pytest.mark.parametrize(("columns", "shown"), [(80, ROWS), (50, " the rows"), (12, "Copyi…rows")])
def test_follow_shows_the_current_phase_in_a_bar_that_fits_the_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], columns: int, shown: str
) -> None:
    monkeypatch.setattr(terminal, "is_terminal", lambda _stream: True)
    monkeypatch.setattr(progress, "duration", lambda _seconds: "59m59s")
    monkeypatch.setenv("COLUMNS", str(columns))
    running = pb.Handover(state=pb.RUNNING, step="copy", message=ROWS, progress_complete=1, progress_total=3)
    updates = [pb.WatchResponse(handover=running), pb.WatchResponse(handover=pb.Handover(state=pb.SUCCEEDED))]
    _follow(Mock(watch=lambda token: updates), "h", "text")
    bars = [line.strip("\x1b[K") for line in capsys.readouterr().err.split("\r") if "Copy" in line]
    assert bars[0].endswith(shown)
    assert len(bars[0]) < columns


def test_progress_bar_shows_the_step_instead_of_repeating_a_report() -> None:
    running = pb.Handover(state=pb.RUNNING, step="metadata", message="Copying complete")
    assert _activity(running, "Copying complete") == "metadata"


def test_unreachable_service_error_suggests_handover_serve() -> None:
    result = CliRunner().invoke(main, ["handover", "list", "--service", NOWHERE, "--timeout", "0.3"])
    assert result.exit_code == exits.UNAVAILABLE
    assert "lockd handover serve" in result.stderr


@pytest.mark.slow
def test_suggested_handover_command_keeps_the_connection_options(service: Service) -> None:
    options = ("--service", environment(service)["LOCKD_HANDOVER"], "--insecure")
    assert f"see `lockd handover list {' '.join(options)}`" in run(service, "get", "nothing", *options).stderr


@pytest.mark.slow
def test_connecting_to_the_http_port_suggests_the_grpc_port(service: Service) -> None:
    result = run(service, "list", "--service", f"127.0.0.1:{service.server.http_port}", "--timeout", "2")
    assert result.exit_code == exits.UNAVAILABLE
    assert "That is an HTTP port. Clients use the gRPC port (2180 by default)" in result.stderr


@pytest.mark.slow
def test_handover_list_says_that_there_are_more_only_if_there_are(service: Service, tmp_path: Path) -> None:
    older = submit(service, tmp_path)
    newer = submit(service, tmp_path, MOUSE)
    cut = run(service, "list", "-n", "1")
    assert newer in cut.stdout
    assert older not in cut.stdout
    assert "There are more handovers than the 1 shown" in cut.stderr
    assert run(service, "list", "-n", "2").stderr == ""


@pytest.mark.slow
def test_command_waits_for_a_service_to_start_for_as_long_as_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lockd.cli.workflows.client.STARTUP_WAIT_S", 0)
    began = time.monotonic()
    result = CliRunner().invoke(main, ["handover", "list", "--service", NOWHERE, "--timeout", "2"])
    assert result.exit_code != 0
    assert time.monotonic() - began > 1


def test_json_output_converts_single_messages_and_repeated_enums() -> None:
    assert as_dict(pb.GetResponse(handover=pb.Handover(token="a")))["handover"]["token"] == "a"
    assert as_dict(pb.WatchResponse()) == {"handover": None, "reports": []}
    assert as_dict(pb.ListRequest(states=[pb.FAILED]))["states"] == ["FAILED"]
