"""Runs `lockd handover serve` as a user would, hands a database over, and stops the service cleanly."""

import os
import re
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import httpx
import psutil
import pytest
from click.testing import CliRunner

from lockd.cli import main
from tests.suites.handover_crashes.world import Program
from tests.support import forking
from tests.support.cluster import ROOT, Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.log_collector import Collector
from tests.support.ports import free_port
from tests.workflows.handover import samples


def command(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "lockd", *arguments]


def fork(home: Path, *arguments: str) -> subprocess.Popen[str]:
    """Starts the handover service without a cluster, and with its log in a pipe."""
    words = command("handover", "serve", *arguments)
    environment = {"HOME": str(home), "LOCKD_ENDPOINTS": f"127.0.0.1:{free_port()}"}
    modules = ["lockd.workflows.serving.main"]
    return forking.start(words, modules, cwd=ROOT, env=environment, stderr=subprocess.PIPE, text=True)


@pytest.fixture
def lockd(tmp_path: Path) -> Iterator[str]:
    """Starts a lockd node and yields its address."""
    with Cluster(tmp_path / "lockd", 1) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster.nodes[1].endpoint


@pytest.fixture
def collector(tmp_path: Path) -> Iterator[Collector]:
    with closing(Collector(tmp_path / "log")) as collector:
        yield collector


@pytest.mark.slow
def test_service_with_a_blocked_log_completes_and_audits_a_handover_and_exits_cleanly_on_sigterm(
    lockd: str, tmp_path: Path, collector: Collector
) -> None:
    port = free_port(beside=1)
    staging = tmp_path / "staging"
    staging.mkdir()
    uri = samples.sqlite(tmp_path / f"{samples.CORE}.db").uri
    environment = {
        "LOCKD_ENDPOINTS": lockd,
        "STAGING_URI": f"sqlite:///{staging}/",
        "PYTHONPATH": f"{ROOT}:{ROOT}/pyclient",
    }
    arguments = ("handover", "serve", "--listen", f"127.0.0.1:{port}", "--data-dir", str(tmp_path / "state"))
    with collector.path.open("w") as log:
        process = subprocess.Popen(
            command(*arguments, "--log-level", "error"), env=os.environ | environment, stderr=log
        )
    try:

        def is_ready() -> bool:
            assert process.poll() is None, "the service has ended"
            try:
                return httpx.get(f"http://127.0.0.1:{port + 1}/readyz", timeout=TIMEOUT_S, trust_env=False).is_success
            except httpx.TransportError:
                return False

        eventually(is_ready, every_s=0.2)
        submit = ["handover", "submit", uri, "--contact", "ann@example.org", "--comment", "new genes", "--follow"]
        result = CliRunner(env={"LOCKD_HANDOVER": f"127.0.0.1:{port}"}).invoke(main, submit)
        assert result.exit_code == 0, result.output
        assert "Handover successful" in result.stdout
        assert (staging / f"{samples.CORE}.db").exists()
        eventually(lambda: any(line["event"] == "handover submitted" for line in collector.read()))
        process.send_signal(signal.SIGTERM)
        assert process.wait(TIMEOUT_S) == 0
    finally:
        process.kill()
        process.wait()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (("--set", "ens_relase=1"), 78, "did you mean ens_release?"),
        (("--listen", "0.0.0.0:2180"), 78, "set tls_cert and tls_key"),
        (("--set", "staging_uri=mysql://u:s3cret@h/"), 78, "contains a password"),
    ],
)
def test_service_exits_with_the_reason_for_an_invalid_setting(
    tmp_path: Path, arguments: tuple[str, ...], code: int, said: str
) -> None:
    with fork(tmp_path, "--data-dir", str(tmp_path), *arguments) as service:
        _, log = service.communicate()
    assert service.returncode == code, log
    assert said in log
    assert "s3cret" not in log


@pytest.mark.slow
def test_second_service_on_the_default_data_directory_is_refused_until_the_first_is_gone(tmp_path: Path) -> None:
    environment = {"HOME": str(tmp_path), "LOCKD_ENDPOINTS": f"127.0.0.1:{free_port()}"}

    def serve(name: str, *options: str) -> Program:
        words = ["handover", "serve", "--listen", f"127.0.0.1:{free_port(beside=1)}", *options]
        program = Program(tmp_path, name, words, environment)
        program.start()
        stack.callback(program.kill)
        eventually(lambda: re.search('"serving"|--data-dir', program.log.read_text()))
        return program

    with ExitStack() as stack:
        first = serve("first")
        assert "a directory of its own with --data-dir" in serve("second").log.read_text()
        assert '"serving"' in serve("separate", "--data-dir", str(tmp_path / "own")).log.read_text()
        first.kill()
        assert '"serving"' in serve("successor").log.read_text()


@pytest.mark.slow
def test_service_is_stuck_but_ready_while_its_datachecks_cannot_be_read(tmp_path: Path) -> None:
    port = free_port(beside=1)
    valid = "- {name: Always, expects: nothing, value: SELECT 1, at_least: 1}"
    file = tmp_path / "checks.yml"
    file.write_text(valid)
    environment = {"HOME": str(tmp_path), "LOCKD_ENDPOINTS": f"127.0.0.1:{free_port()}", "DC_URI": str(file)}
    words = ["handover", "serve", "--listen", f"127.0.0.1:{port}", "--set", "ask_tokens=false"]
    service = Program(tmp_path, "service", words, environment)
    with ExitStack() as stack:
        service.start()
        stack.callback(service.kill)
        http = httpx.Client(base_url=f"http://127.0.0.1:{port + 1}", timeout=TIMEOUT_S, trust_env=False)
        stack.enter_context(http)
        eventually(lambda: '"serving"' in service.log.read_text())

        file.write_text(valid.replace("at_least", "atleast"))
        eventually(lambda: "atleast is not a field" in http.get("/v1/status").text)
        assert "lockd_workflow_stuck 1.0" in http.get("/metrics").text
        assert http.get("/livez").is_success
        assert http.get("/readyz").is_success

        file.write_text(valid)
        eventually(lambda: "lockd_workflow_stuck 0.0" in http.get("/metrics").text)


@pytest.mark.slow
def test_successor_starts_while_a_service_is_still_stopping(tmp_path: Path) -> None:
    def serve() -> subprocess.Popen[str]:
        process = fork(tmp_path, "--listen", f"127.0.0.1:{free_port(beside=1)}")
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    def expect(process: subprocess.Popen[str], event: str) -> None:
        assert process.stderr is not None
        line = ""
        for line in process.stderr:
            if f'"{event}"' in line:
                return
        pytest.fail(f"the service ended with: {line}")

    with ExitStack() as stack:
        first = serve()
        expect(first, "serving")
        with closing(sqlite3.connect(next(tmp_path.rglob("jobs.db")), timeout=TIMEOUT_S)) as database:
            database.execute("BEGIN IMMEDIATE")  # The service must not be frozen with SQLite's write lock.
            first.terminate()
            expect(first, "stopping")
            first.send_signal(signal.SIGSTOP)  # This stands for a step that is slow to stop.
            eventually(lambda: first.poll() is not None or psutil.Process(first.pid).status() == psutil.STATUS_STOPPED)
        expect(serve(), "serving")
