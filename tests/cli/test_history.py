"""Tests `lockd history` and the clients' `history()` against a real node."""

import asyncio
import json
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest

from lockd.cli.commands.history import table
from lockd.cli.periods import moment
from lockd.testing import InProcessLockd
from lockd_client import AsyncLockdClient, EventKind, InvalidArgument, LockdClient, LockTimeout
from tests.cli.command import run
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S
from tests.support.time_zones import time_zone


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running(tmp_path_factory.mktemp("history"), size=1) as cluster:
        endpoint = cluster.nodes[1].endpoint
        with LockdClient(endpoints=[endpoint]) as client, LockdClient(endpoints=[endpoint]) as other:
            first = client.try_lock("db/main", ttl=60, owner="cron@web1", reason="nightly")
            with pytest.raises(LockTimeout), other.lock("db/main", wait=0.1, owner="bob@web2"):
                pass
            client.break_hold(first.token, reason="hangs", owner="ann", stop_within=0)
            client.try_lock("db/main", ttl=0, owner="eve@web3")
            client.try_lock("db/other", ttl=0, owner="eve@web3")
        yield endpoint


def test_history_table_shows_owners_and_how_each_hold_ended(endpoint: str) -> None:
    result = run(endpoint, "history", "db/main")
    assert result.exit_code == 0, result.output
    heading, held, broken, waited = result.stdout.splitlines()
    assert heading.split() == ["START", "HELD", "FOR", "WAITED", "TOKEN", "OWNER", "ENDED", "REASON"]
    assert "eve@web3" in held
    assert held.endswith("still held")
    assert "broken by ann: hangs" in broken
    assert "bob@web2" in waited
    assert waited.endswith("not granted: timed out")
    assert len(run(endpoint, "history", "db/", "--prefix").stdout.splitlines()) == 5
    assert len(run(endpoint, "history", "db/main", "-n", "1").stdout.splitlines()) == 2


def test_history_without_a_lock_name_shows_all_locks(endpoint: str) -> None:
    heading, *rows = run(endpoint, "history", "--since", "1h").stdout.splitlines()
    assert heading.startswith("NAME")
    assert [row.split()[0] for row in rows] == ["db/main"] * 3 + ["db/other"]


@pytest.mark.parametrize("name", ["db/", "db/*"])
def test_history_suggests_the_prefix_option_for_a_name_that_looks_like_a_prefix(endpoint: str, name: str) -> None:
    assert "  lockd history db/ --prefix\n" in run(endpoint, "history", name).stderr


def test_history_json_has_the_details_of_each_entry(endpoint: str) -> None:
    content = json.loads(run(endpoint, "history", "db/main", "-o", "json").stdout)
    assert (content["is_whole"], content["complete_since"]) == (True, None)
    held, broken, waited = content["entries"]
    assert [each["end"] for each in (held, broken, waited)] == [None, "BROKEN", "LEFT"]
    assert (broken["owner"], broken["by"], broken["why"], broken["reason"]) == ("cron@web1", "ann", "hangs", "nightly")
    assert abs(broken["began"] - time.time()) < 3600


def test_history_command_filters_by_time_with_the_at_and_since_options(endpoint: str) -> None:
    result = run(endpoint, "history", "db/main", "--at", "2h")
    assert (result.exit_code, result.stdout) == (0, "")
    assert "no history for db/main at that time" in result.stderr
    assert len(run(endpoint, "history", "db/main", "--since", "2h").stdout.splitlines()) == 4
    assert "'noon' is not a valid time" in run(endpoint, "history", "db/main", "--at", "noon").stderr


@pytest.mark.slow
def test_history_shows_each_run_once_attempt_with_its_count_of_refused_lock_requests() -> None:
    with InProcessLockd() as node, LockdClient(endpoints=[node.endpoint]) as client:

        @client.run_once("build", key="v1", owner="ci")
        def build(*, fails: bool) -> None:
            if fails:
                assert not client.try_lock("build", ttl=60)
                raise ConnectionError

        with pytest.raises(ConnectionError):
            build(fails=True)
        build(fails=False)
        entries = client.history("build").entries
    heading, second, first = table(entries, names=False)
    assert [(each.key, each.attempt, each.succeeded, each.refused) for each in entries] == [
        ("v1", 2, True, 0),
        ("v1", 1, False, 1),
    ]
    assert heading.split()[3:7] == ["REFUSED", "TOKEN", "KEY", "ATTEMPT"]
    assert "succeeded" in second
    assert "released without success" in first


def test_relative_and_absolute_times_are_parsed() -> None:
    with time_zone("Europe/Berlin"):
        now = time.mktime((2026, 3, 30, 12, 0, 0, 0, 0, -1))
        assert moment("90m", now) == now - 5400
        assert moment("1h30m", now) == now - 5400
        assert moment("99999999d", now) == 1
        assert moment("11:30", now) == now - 1800
        assert moment("12:30", now) == now - 23.5 * 3600
        assert moment("2026-03-30 11:59:30", now) == now - 30
        assert moment("2026-03-29", now) == now - 35 * 3600  # the day on which the clocks went forward
        assert [moment(text, now) for text in ("", "m", "25:00", "-1h", "soon")] == [None] * 5


@pytest.mark.slow
def test_sync_and_async_clients_return_the_same_history(endpoint: str) -> None:
    async def read() -> object:
        async with AsyncLockdClient(endpoints=[endpoint]) as client:
            return (await client.history("db/main")).entries[1:]

    with LockdClient(endpoints=[endpoint]) as client:
        asked_at = time.time()
        found = client.history("db/main")
        assert asyncio.run(read()) == found.entries[1:]
        assert [entry.end for entry in found.entries] == [None, EventKind.BROKEN, EventKind.LEFT]
        assert found.entries[2].lasted >= 0.1
        held = found.entries[0]
        assert held.began is not None
        # An idle cluster's clock lags.
        assert asked_at - TIMEOUT_S < held.began + held.lasted < time.time() + TIMEOUT_S
        assert len(client.history(prefix="db/", limit=2).entries) == 2
        assert not client.history(prefix="db/", limit=2).is_whole
        for asked in ({"limit": 0}, {"name": "a", "prefix": "b"}, {"name": "\ud800"}):
            with pytest.raises(InvalidArgument):
                client.history(**asked)


@pytest.mark.slow
def test_history_in_a_pipe_says_that_there_are_more_entries_only_if_there_are(endpoint: str) -> None:
    assert "There are more entries than the 2 shown" in run(endpoint, "history", "db/main", "-n", "2").stderr
    assert "more entries" not in run(endpoint, "history", "db/main", "-n", "3").stderr


def test_history_table_names_the_identity_that_broke_a_hold_beside_its_label(endpoint: str) -> None:
    with LockdClient(endpoints=[endpoint]) as client:
        (broken,) = (entry for entry in client.history("db/main").entries if entry.end is EventKind.BROKEN)
    _, row = table((replace(broken, by_identity="ops"),), names=False)
    assert "broken by ops (label ann): hangs" in row
