"""Checks that lists of run records and of waiters say when they are cut short."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import LockdClient
from tests.cli.command import run
from tests.support.eventually import eventually

pytestmark = pytest.mark.slow


def test_runs_list_says_that_there_are_more_records_only_if_there_are(lockd_client: LockdClient) -> None:
    for key in ("v1", "v2"):
        with lockd_client.run_lock("index", key):
            pass
    (endpoint,) = lockd_client.endpoints
    cut = run(endpoint, "runs", "list", "--limit", "1")
    assert cut.stderr == "There are more records than the 1 shown. To see more, pass --limit 10.\n"
    assert run(endpoint, "runs", "list", "--limit", "2").stderr == ""
    assert run(endpoint, "runs", "list").stderr == ""


def test_explain_counts_the_waiters_that_it_omits(lockd_client: LockdClient, monkeypatch: pytest.MonkeyPatch) -> None:
    def wait() -> None:
        with lockd_client.lock("a"):
            pass

    monkeypatch.setattr("lockd.cli.commands.explain.WAITERS_SHOWN", 1)
    with ThreadPoolExecutor(3) as pool, lockd_client.lock("a"):
        for _ in range(3):
            pool.submit(wait)
        eventually(lambda: lockd_client.get("a").waiters_count == 3)
        assert "\n  and 2 more: lockd info a\n" in run(lockd_client.endpoints[0], "explain", "a").stdout
