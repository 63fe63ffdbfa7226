"""Tests the condensed history, which gives each attempt at a scheduled job one row."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from lockd.history import query
from lockd.history.query import HistoryQuery, HistoryRow
from lockd.history.records import DAY_MS
from lockd.history.schedulers import SCHEDULER_AGENT
from lockd.machine import commands as c
from lockd.machine.outcomes import EventKind, Granted
from tests.history.recording import START_UNIX_MS, Recording
from tests.machine.driver import break_lock, call, lock, renew, request, take_over, unlock

DAILY = c.Schedule("@daily", DAY_MS)


def turn(host: str, key: str = "monday", **how: Any) -> c.Acquire:
    """Builds the request of a host's scheduler."""
    how = {"wait_ms": -1, "agent": SCHEDULER_AGENT + host, "schedule": DAILY, "ttl_ms": 1_000, **how}
    return lock("job", once=c.Once(key, DAY_MS), owner=f"{host}:1", **how)


def token_for(machine: Recording, command: c.Command, after_ms: int = 0) -> int:
    outcome = machine.run(command, at=machine.clock_ms + after_ms)
    assert isinstance(outcome, Granted)
    return outcome.token


def passed_on(machine: Recording, token: int, **how: Any) -> int:
    return token_for(machine, take_over(token, **how), 10)


def start_run(machine: Recording, winner: c.Acquire) -> int:
    """Hands a scheduler's lock over to a run, in 20 ms, and returns the run's fencing token."""
    ticket = passed_on(
        machine, machine.state.records[winner.request.key].token, owner=winner.owner, agent=SCHEDULER_AGENT
    )
    return passed_on(machine, ticket, owner=winner.owner.replace(":1", ":2"), agent="run/1")


def start_on_three_hosts(machine: Recording, key: str = "monday", **how: Any) -> int:
    turns = [turn(host, key, **how) for host in "abc"]
    machine.entry(*turns)
    return start_run(machine, turns[0])


def succeed(machine: Recording, token: int) -> None:
    machine.entry(replace(unlock(token), succeeded=True), at=machine.clock_ms + 100)


def record_failure(machine: Recording, token: int, failure: c.Failure, code: int = 0, *, is_final: bool) -> None:
    machine.entry(replace(renew(token, 0), failure=failure, failure_code=code, is_final=is_final))


def page(machine: Recording, **fields: Any) -> query.HistoryPage:
    fields = {"name": "job", "is_condensed": True, **fields}
    return asyncio.run(query.read(machine.node.history, HistoryQuery(**fields)))


def rows(machine: Recording, **fields: Any) -> list[HistoryRow]:
    return page(machine, **fields).rows


def endings(machine: Recording) -> list[tuple[str, EventKind | None, str]]:
    return [(row.owner, row.end, row.why) for row in rows(machine)]


def test_healthy_run_has_one_row_from_the_schedulers_grant_to_its_result():
    machine = Recording()
    began_ms = machine.clock_ms
    token = start_on_three_hosts(machine)
    (running,) = rows(machine)
    succeed(machine, token)
    (ended,) = rows(machine)
    for row in running, ended:
        assert (row.owner, row.token, row.replaces, row.began_ms) == ("a:2", token, 0, began_ms)
        assert row.taken_over_ms == began_ms + 20
    assert running.end is None
    assert ended.succeeded
    assert ended.ended_ms == began_ms + 120
    assert len(rows(machine, is_condensed=False)) == 5


def test_failed_run_keeps_its_exit_code_across_a_restart_and_after_its_record_has_expired():
    machine = Recording()
    token = start_on_three_hosts(machine)
    record_failure(machine, token, c.Failure.EXIT_CODE, 3, is_final=True)
    machine.release(token)
    machine.sleep(2 * DAY_MS)
    machine.node.restart()
    assert not machine.state.runs
    (row,) = rows(machine)
    assert (row.failure, row.failure_code) == (c.Failure.EXIT_CODE.value, 3)


def test_failover_shows_the_lost_attempt_and_how_long_the_next_one_waited():
    machine = Recording()
    first, second, third = (turn(host) for host in "abc")
    machine.entry(first, second, third)
    start_run(machine, first)
    machine.sleep(1_001)
    succeed(machine, start_run(machine, second))
    retry, lost = rows(machine)
    assert (lost.owner, lost.run_attempt, lost.end) == ("a:2", 1, EventKind.EXPIRED)
    assert lost.failure == c.Failure.EXPIRED.value
    assert (retry.owner, retry.run_attempt, retry.waited_ms, retry.failure) == ("b:2", 2, 1_021, 0)


def test_scheduler_that_dies_before_it_hands_over_keeps_its_row():
    machine = Recording()
    machine.entry(turn("a"))
    assert endings(machine) == [("a:1", None, "")]
    machine.sleep(1_001)
    assert endings(machine) == [("a:1", EventKind.EXPIRED, "")]


def test_ticket_whose_job_did_not_start_keeps_its_row():
    machine = Recording()
    ticket = passed_on(machine, token_for(machine, turn("a")), owner="a:1", agent=SCHEDULER_AGENT)
    record_failure(machine, ticket, c.Failure.NOT_STARTED, is_final=False)
    machine.release(ticket)
    (row,) = rows(machine)
    assert (row.token, row.replaces, row.failure) == (ticket, 0, c.Failure.NOT_STARTED.value)


def test_cancellation_and_its_break_are_shown_without_the_standbys():
    machine = Recording()
    start_on_three_hosts(machine)
    machine.entry(c.CancelRun(call=call(), request=request(), name="job", key="monday", reason="hangs", now=True))
    assert endings(machine) == [("a:2", EventKind.BROKEN, "hangs"), ("", EventKind.CANCELLED, "hangs")]


def test_break_and_waits_that_timed_out_are_shown():
    machine = Recording()
    token = start_on_three_hosts(machine, wait_ms=100)
    machine.sleep(200)
    machine.entry(break_lock(token, reason="hangs"))
    timeouts = [(owner, EventKind.LEFT, "timed out") for owner in ("c:1", "b:1")]
    assert endings(machine) == [("a:2", EventKind.BROKEN, "hangs"), *timeouts]


def test_run_counts_the_attempts_that_its_scheduler_turned_away():
    machine = Recording()
    winner = turn("a")
    machine.entry(winner, turn("b", wait_ms=0))
    token = start_run(machine, winner)
    machine.entry(turn("c", wait_ms=0))
    succeed(machine, token)
    assert [row.refused for row in rows(machine)] == [2]


def test_takeover_of_a_scheduled_run_between_two_programs_is_shown():
    machine = Recording()
    ticket = token_for(machine, turn("dispatcher", agent="thread-1"))
    succeed(machine, passed_on(machine, ticket, owner="worker"))
    assert endings(machine) == [
        ("worker", EventKind.RELEASED, "succeeded"),
        ("dispatcher:1", EventKind.RELEASED, "taken over"),
    ]
    assert rows(machine)[0].replaces == ticket


def test_caller_that_waited_for_the_result_of_unscheduled_work_is_shown():
    machine = Recording()
    token = token_for(machine, turn("a", agent="", schedule=None))
    machine.entry(turn("b", agent="", schedule=None))
    succeed(machine, token)
    assert endings(machine) == [("b:1", EventKind.LEFT, "done"), ("a:1", EventKind.RELEASED, "succeeded")]


@pytest.mark.parametrize("selection", [{"name": "job"}, {"name": "", "prefix": "j"}])
@pytest.mark.parametrize("limit", [1, 2, 3])
def test_pages_of_overlapping_runs_are_full_and_have_the_same_rows_as_one_page(selection, limit):
    machine = Recording()
    tokens = [start_on_three_hosts(machine, f"day{day}", overlaps=True) for day in range(6)]
    for token in tokens[:5]:
        succeed(machine, token)
    whole = rows(machine, **selection)
    assert [(row.token, len(row.merged_tokens)) for row in whole] == [(token, 2) for token in reversed(tokens)]
    after = None
    for start in range(0, len(whole), limit):
        found = page(machine, limit=limit, after=after, **selection)
        assert found.rows == whole[start : start + limit]
        after = found.next


@pytest.mark.parametrize("selection", [{"name": "job@monday"}, {"name": "", "prefix": "job@"}])
def test_overlapping_run_is_found_under_the_lock_for_its_key(selection):
    machine = Recording()
    token = start_on_three_hosts(machine, overlaps=True)
    succeed(machine, token)
    assert [(row.token, row.replaces) for row in rows(machine, **selection)] == [(token, 0)]


def test_run_is_found_at_a_moment_when_only_its_scheduler_had_the_lock():
    machine = Recording()
    moment_ms = START_UNIX_MS + machine.clock_ms + 5
    token = start_on_three_hosts(machine)
    succeed(machine, token)
    assert [row.token for row in rows(machine, from_wall_ms=moment_ms, until_wall_ms=moment_ms)] == [token]


def test_run_whose_scheduler_is_too_far_back_is_shown_from_its_own_grant(monkeypatch):
    monkeypatch.setattr(query, "LOOK_BACK_MAX", 2)
    machine = Recording()
    token = start_on_three_hosts(machine, wait_ms=100)
    granted_ms = machine.clock_ms
    machine.sleep(200)
    succeed(machine, token)
    run, *timeouts = rows(machine)
    assert (run.token, run.began_ms) == (token, granted_ms)
    assert len(timeouts) == 2
