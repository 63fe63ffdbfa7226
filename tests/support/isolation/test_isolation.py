"""Runs pytest with the plugin on small files, whose tests leak, crash, fail and share a server."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from tests.conventions.sources import ROOT
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

ANY_JOBS = pytest.mark.parametrize("jobs", ["--jobs=0", "--jobs=2"])

CONFTEST = """
import os, pathlib, pytest
from tests.support.isolation.sharing import shared

def note(event):
    with open("events", "a") as file:
        file.write(f"{event}\\n")

@pytest.fixture(scope="session")
@shared
def server():
    note("started")
    yield os.getpid()
    note("stopped")

@pytest.fixture(scope="module")
def cluster(server):
    yield
    note("torn-down")

@pytest.fixture(scope="session")
@shared
def missing():
    yield pytest.skip("not installed")

@pytest.fixture(scope="session")
@shared
def broken():
    yield 1 / 0

@pytest.fixture(scope="session")
@shared
def unstoppable():
    yield
    1 / 0
"""

LEAKS = """
import json, os, threading

def test_leaks():
    assert threading.active_count() == 1
    assert json.dumps(1) == "1"
    assert "LEAKED" not in os.environ
    assert not os.path.exists("/dev/fd/99")
    threading.Thread(target=threading.Event().wait).start()
    json.dumps = lambda value: "patched"
    os.environ["LEAKED"] = "yes"
    os.dup2(os.open(os.devnull, os.O_RDONLY), 99)
"""

WAITS = """
import os, pathlib
from tests.support.eventually import eventually

def test_waits(cluster):
    pathlib.Path("waiting").touch()
    eventually(lambda: os.path.exists("go-on"))

def test_next():
    pathlib.Path("next").touch()
"""


class Project:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "pytest.ini").touch()
        (folder / "conftest.py").write_text(CONFTEST)

    def start(self, *options: str, **files: str) -> subprocess.Popen[str]:
        for name, text in files.items():
            (self.folder / f"test_{name}.py").write_text(dedent(text))
        return subprocess.Popen(
            [sys.executable, "-m", "pytest", "-p", "tests.support.isolation", "-rA", "--basetemp=tmp", *options],
            cwd=self.folder,
            env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT), "COLUMNS": "200"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
        )

    def run(self, *options: str, typed: str = "", **files: str) -> tuple[int, str]:
        process = self.start(*options, **files)
        output = process.communicate(typed, TIMEOUT_S)[0]
        return process.returncode, output

    def events(self) -> list[str]:
        return (self.folder / "events").read_text().split()


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


def outcomes(output: str) -> list[str]:
    found = re.findall(r"^(PASSED|FAILED|ERROR) \S+::test_(\w+)", output, re.MULTILINE)
    return sorted(f"{name} {outcome}" for outcome, name in found)


@ANY_JOBS
def test_leaked_thread_patch_variable_and_descriptor_reach_no_other_file(project, jobs):
    code, output = project.run(jobs, a=LEAKS, b=LEAKS, c=LEAKS)
    assert (code, outcomes(output)) == (0, ["leaks PASSED"] * 3), output


def test_thread_that_an_import_starts_is_refused(project):
    tests = """
        import threading
        threading.Thread(target=threading.Event().wait, name="early", daemon=True).start()
        def test_a(): pass
    """
    code, output = project.run(a=tests)
    assert code == pytest.ExitCode.USAGE_ERROR
    assert "importing the tests has started threads, which a fork would lose: early." in output


@ANY_JOBS
def test_crash_fails_its_test_with_its_output_and_the_rest_of_the_file_runs(project, jobs):
    tests = """
        import os, pytest, resource

        @pytest.fixture
        def fatal_teardown():
            yield
            os._exit(3)

        def test_before(): pass

        def test_aborts():
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            print("last", "words")
            os.abort()

        def test_exits(): os._exit(0)

        def test_teardown(fatal_teardown): pass

        def test_after(): pass
    """
    code, output = project.run(jobs, a=tests)
    expected = ["aborts FAILED", "after PASSED", "before PASSED", "exits FAILED", "teardown ERROR", "teardown PASSED"]
    assert (code, outcomes(output)) == (1, expected), output
    assert re.search(r"(?s)_ test_aborts _.*killed by signal 6 .*last words.*line 14 in test_aborts", output)
    assert "test_exits - the test's process exited with code 0" in output
    assert "test_teardown - the test's process exited with code 3" in output


def test_files_that_run_at_the_same_time_keep_their_own_output_folder_and_server(project):
    tests = """
        import glob, pathlib, warnings
        from tests.support.eventually import eventually

        def test_fails(server, tmp_path):
            print("from", __name__)
            warnings.warn(f"beware of {__name__}")
            pathlib.Path(f"{__name__}.met").write_text(f"{server} {tmp_path}")
            eventually(lambda: len(glob.glob("*.met")) == 2)
            assert [1] == [2]
    """
    code, output = project.run("--jobs=2", a=tests, b=tests)
    assert (code, outcomes(output)) == (1, ["fails FAILED"] * 2), output
    for name in ("test_a", "test_b"):
        assert re.search(rf"{name}.py:10: AssertionError\n-+ Captured stdout call -+\nfrom {name}\n[_=]", output)
        assert f"UserWarning: beware of {name}" in output
    assert "At index 0 diff: 1 != 2" in output
    assert len({word for file in project.folder.glob("*.met") for word in file.read_text().split()}) == 4
    assert project.events() == ["started", "started", "stopped", "stopped"]


def test_first_failure_stops_the_session_with_exitfirst(project):
    code, output = project.run("-x", a="def test_a(cluster): assert 0\ndef test_b(): pass", b="def test_c(): pass")
    assert (code, outcomes(output)) == (1, ["a FAILED"]), output
    assert project.events() == ["started", "torn-down", "stopped"]


def test_pdb_opens_in_the_failed_test_even_with_several_jobs(project):
    tests = "def test_a():\n    half = 21\n    assert 0"
    code, output = project.run("--jobs=2", "--pdb", typed="p half * 2\ncontinue\n", a=tests, b="def test_b(): pass")
    assert "(Pdb) 42\n" in output
    assert (code, outcomes(output)) == (1, ["a FAILED", "b PASSED"]), output


def test_quitting_at_a_breakpoint_ends_the_session(project):
    tests = "def test_a(cluster):\n    half = 21\n    breakpoint()"
    code, output = project.run(typed="p half * 2\nquit\ny\n", a=tests, b="def test_b(): pass")
    assert "(Pdb) 42\n" in output
    assert (code, outcomes(output)) == (pytest.ExitCode.INTERRUPTED, []), output
    assert project.events() == ["started", "torn-down", "stopped"]


def test_shared_server_starts_once_for_files_that_follow_each_other(project):
    uses = "def test_uses(server): pass"
    assert project.run(a=uses, b="def test_b(): pass", c=uses)[0] == 0
    assert project.events() == ["started", "stopped"]


@pytest.mark.parametrize("failure", ["assert 0", "os._exit(1)"])
def test_shared_server_is_replaced_after_a_failure(project, failure):
    _, output = project.run(a=f"import os\ndef test_a(server): {failure}", b="def test_b(server): pass")
    assert outcomes(output) == ["a FAILED", "b PASSED"]
    assert sorted(project.events()) == ["started", "started", "stopped", "stopped"]


def test_shared_server_that_cannot_start_skips_or_fails_its_tests(project):
    code, output = project.run(a="def test_a(missing): pass\ndef test_b(broken): pass")
    assert (code, outcomes(output)) == (1, ["b ERROR"]), output
    assert re.search(r"SKIPPED .*: not installed", output)
    assert "ZeroDivisionError" in output


def test_shared_server_that_cannot_stop_fails_the_session(project):
    code, output = project.run(a="def test_a(unstoppable): pass")
    assert code == 1
    assert "the teardown of conftest.unstoppable failed" in output


@ANY_JOBS
def test_ctrl_c_tears_down_the_fixtures_and_then_the_shared_server(project, jobs):
    with project.start(jobs, a=WAITS) as process:
        eventually((project.folder / "waiting").exists)
        os.killpg(process.pid, signal.SIGINT)
        output = process.communicate(timeout=TIMEOUT_S)[0]
    assert process.returncode == pytest.ExitCode.INTERRUPTED
    assert "test_a.py::test_waits was interrupted at " in output
    assert project.events() == ["started", "torn-down", "stopped"]


def test_worker_and_shared_server_end_when_pytest_is_killed(project):
    with project.start("--jobs=2", a=WAITS) as process:
        eventually((project.folder / "waiting").exists)
        process.kill()
        process.wait()
        (project.folder / "go-on").touch()
        process.communicate(timeout=TIMEOUT_S)  # The worker and the keeper have stdout open until they end.
    assert sorted(project.events()) == ["started", "stopped", "torn-down"]
    assert not (project.folder / "next").exists()


def test_reverse_plugin_reverses_the_files_but_not_their_tests(project):
    files = {"a": "def test_1(): pass\ndef test_2(): pass", "b": "def test_3(): pass"}
    _, output = project.run("-p", "tests.support.reverse", **files)
    assert re.findall(r"^PASSED \S+::test_(\d)", output, re.MULTILINE) == ["3", "1", "2"]
