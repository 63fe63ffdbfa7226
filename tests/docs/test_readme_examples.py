"""Runs the examples of both READMEs, the client's guide and docs/clients/migrating.md against a real node."""

import asyncio
import doctest
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from lockd.testing import InProcessLockd
from lockd_client import AsyncLockdClient, LockdClient
from tests.support.cluster import ROOT, Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

README, CLIENTS = ROOT / "README.md", ROOT / "pyclient" / "README.md"
FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
GUIDE = ROOT / "docs" / "python/client.md"
MIGRATING = ROOT / "docs" / "clients/migrating.md"
SHOWN = {CLIENTS: (0, 1), MIGRATING: (1, 7)}
"""The number of interpreter sessions and of code examples that each file must have."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("examples"), size=1) as cluster:
        yield cluster


@pytest.fixture
def here(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Points the examples, which expect the node of `make run`, at the test's node."""
    monkeypatch.setenv("LOCKD_ENDPOINTS", cluster.nodes[1].endpoint)


def sessions(file: Path) -> list[str]:
    return [text for _, text in FENCED.findall(file.read_text()) if ">>> " in text]


def code(file: Path) -> list[str]:
    return [text for language, text in FENCED.findall(file.read_text()) if language == "python"]


def guide_example(containing: str) -> str:
    (example,) = [text for text in code(GUIDE) if containing in text]
    return example


@pytest.mark.parametrize("file", SHOWN, ids=lambda file: str(file.relative_to(ROOT)))
def test_each_documentation_page_has_the_expected_number_of_examples(file: Path) -> None:
    assert (len(sessions(file)), len(code(file))) == SHOWN[file]


def test_migration_guide_doctests_pass(here: None) -> None:
    for text in sessions(MIGRATING):
        test = doctest.DocTestParser().get_doctest(text, {}, MIGRATING.name, str(MIGRATING), 0)
        assert test.examples
        assert doctest.DocTestRunner(verbose=False).run(test, clear_globs=False).failed == 0
        client = next(value for value in test.globs.values() if isinstance(value, LockdClient))
        client.close()


def test_first_sessions_of_the_guide_print_what_it_shows(lockd_server: InProcessLockd) -> None:
    text = "".join(sessions(GUIDE)).replace("time.sleep", "advance")
    test = doctest.DocTestParser().get_doctest(text, {"advance": lockd_server.advance}, GUIDE.name, str(GUIDE), 0)
    with capture_logs():  # doctest would take the log of the node, which is in this process, for an example's output.
        results = doctest.DocTestRunner(verbose=False).run(test, clear_globs=False)
    test.globs["client"].close()
    assert results.failed == 0


def test_readme_example_runs_and_releases_its_lock(here: None, capsys: pytest.CaptureFixture[str]) -> None:
    (text,) = code(README)
    assert re.findall(r"^(?:from|import) (\w+)", text, re.MULTILINE) == ["lockd_client"]  # needs the client alone
    given: dict[str, Any] = {}
    exec(text, given)
    with given["client"] as client:
        assert not client.is_locked("report")
    assert re.fullmatch(r"\d+\nTrue\nTrue\n\['report'\]\nTrue\n", capsys.readouterr().out)


def test_retry_example_repeats_a_failed_acquisition_but_not_finished_work(lockd_server: InProcessLockd) -> None:
    cut_off, connected = lockd_server.client(timeout=3), lockd_server.client(timeout=3)
    steps: list[str] = []

    def pause(_seconds: float) -> None:
        steps.append("retry")
        given["client"] = connected  # The first client's reconnect would wait for the manual clock.

    def send_invoices() -> None:
        lockd_server.partition(connected)
        steps.append("work")

    given = {"client": cut_off, "send_invoices": send_invoices, "time": SimpleNamespace(sleep=pause)}
    lockd_server.partition(cut_off)
    with ThreadPoolExecutor() as pool, cut_off, connected:
        example = pool.submit(exec, guide_example("release_failed"), given)
        lockd_server.until_asking(cut_off)
        lockd_server.advance(3)  # The acquisition fails.
        eventually(lambda: "work" in steps)
        lockd_server.until_asking(connected)
        lockd_server.advance(3)  # The release fails.
        example.result(TIMEOUT_S)
    assert steps == ["retry", "work"]


def test_client_example_of_blocking_work_returns_the_functions_result(here: None) -> None:
    async def main() -> object:
        async with AsyncLockdClient() as client:
            given["async_client"] = client
            exec(guide_example("def export_both"), given)
            await given["export_both"](written.append)
            return await given["export"](client, lambda path, fence: (path, fence > 0))

    given: dict[str, Any] = {}
    written: list[str] = []
    exec(guide_example("lock.run_in_thread"), given)
    assert asyncio.run(main()) == ("export.csv", True)
    assert sorted(written) == ["a.csv", "b.csv"]


def test_client_examples_run_and_release_their_locks(here: None, capsys: pytest.CaptureFixture[str]) -> None:
    (first,) = code(CLIENTS)
    exec(first, {})
    loaded: list[int] = []
    with LockdClient() as client:
        given: dict[str, Any] = {"client": client, "batches": [1, 2], "load": loaded.append}
        exec(guide_example("except LockLost"), given)
        exec(guide_example("progress_within"), given)
        exec(guide_example("def rewrite"), given)
        exec(guide_example("wait_for_release=False"), given)
        assert not list(client.list())
    assert loaded == [1, 2, 1, 2]
    assert capsys.readouterr().out.splitlines()[-2:] == ["host1:8080", "False"]
