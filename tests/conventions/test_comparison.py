"""Checks that each claim about lockd_client in docs/comparison.md is backed by tests that exist."""

import re

import pytest

from tests.conventions.sources import ROOT

TEXT = (ROOT / "docs" / "comparison.md").read_text()
WITHOUT_A_TEST = {"Type hints (`py.typed`)"}  # mypy checks this when it runs over the tests

# Names that do not begin with test_ are scenarios of `make integration`.
EVIDENCE = {
    "`with` never runs without the lock": [
        "tests/client/test_locks.py::test_a_body_never_runs_without_the_lock",
        "tests/client/test_elections.py::test_without_the_lock_the_function_does_not_run",
    ],
    "Waiting can time out": [
        "tests/cli/test_real_node.py::test_a_wait_that_is_over_says_who_holds_it",
        "tests/client/test_async.py::test_a_wait_that_is_over",
        "tests/machine/test_waiting.py::test_a_bounded_wait_ends_when_the_clock_has_passed_its_bound_and_not_at_it",
    ],
    "Renews in the background": [
        "tests/client/test_locks.py::test_it_is_renewed_in_the_background",
        "tests/client/test_leases.py::test_it_is_renewed_at_a_third_of_its_ttl",
        "tests/client/test_renewals.py::test_a_lock_that_was_released_is_not_renewed",
        "tests/client/test_renewals.py::test_a_client_that_was_closed_renews_nothing",
        "tests/client/test_renewals.py::test_a_lock_is_not_renewed_once_its_object_is_gone",
        "tests/client/test_renewals.py::test_a_session_is_not_kept_alive_once_its_object_is_gone",
    ],
    "Stops renewing if the work hangs": [
        "tests/client/test_states.py::test_work_that_stops_reporting_loses_the_lock",
        "tests/client/test_states.py::test_work_that_goes_on_keeps_the_lock",
    ],
    "Detects a lost lock even when the network is down": [
        "tests/client/test_locks.py::test_it_is_lost_by_the_clients_own_clock",
        "tests/client/test_locks.py::test_it_is_lost_when_a_node_says_so",
        "tests/integration/losses.py::holders_without_a_network",
        "tests/client/test_states.py::test_it_is_suspended_and_then_lost_without_a_network",
        "tests/client/test_leases.py::test_the_deadline_is_never_late_whatever_the_clocks_rates",
        "tests/integration/losses.py::holders_that_are_paused_past_their_lease",
        "tests/client/test_leases.py::test_its_own_deadline_is_looked_at_before_an_answer",
        "tests/client/test_clock.py::test_it_advances_by_the_source_that_advanced_further",
    ],
    "`with` raises if the lock was lost": [
        "tests/client/test_locks.py::test_it_was_lost_when_the_release_finds_nothing",
        "tests/client/test_locks.py::test_the_bodys_exception_is_never_masked",
    ],
    "Fencing token": [
        "tests/machine/test_granting.py::test_tokens_strictly_rise_over_all_names_and_all_time",
        "tests/cli/test_run.py::test_the_command_knows_the_lock_and_its_fencing_token",
    ],
    "Shared locks": [
        "tests/cli/test_real_node.py::test_readers_together_writers_alone",
        "tests/machine/test_granting.py::test_many_share_or_one_excludes",
        "tests/integration/turns.py::readers_let_writers_through",
    ],
    "Acquires several locks atomically": [
        "tests/client/test_locks.py::test_a_set_is_one_hold",
        "tests/machine/test_granting.py::test_a_set_of_which_one_name_is_held_takes_none",
        "tests/integration/turns.py::singles_let_sets_through",
    ],
    "Re-entrant locks": [
        "tests/client/test_locks.py::test_re_entrant_locks_share_the_clients_session_and_the_threads_agent",
        "tests/client/test_renewals.py::test_a_task_acquires_again_what_it_holds_and_another_does_not",
        "tests/machine/test_reentrancy.py::test_the_last_release_frees_it",
    ],
    "Waiters served in order": [
        "tests/integration/turns.py::waiters_take_turns",
        "tests/machine/test_granting.py::test_waiters_are_granted_in_the_order_in_which_they_came",
    ],
    "Deadlock detection": [
        "tests/integration/turns.py::a_ring_is_refused",
        "tests/machine/test_deadlock.py::test_five_agents_in_a_ring",
        "tests/client/test_locks.py::test_the_same_object_in_the_same_thread_is_a_deadlock",
    ],
    "Ctrl-C during acquire leaves no lock behind": [
        "tests/client/test_locks.py::test_an_interrupted_acquire_leaves_nothing_behind",
        "tests/client/test_interrupts.py::test_an_interrupt_at_any_line_leaves_nothing_behind",
        "tests/integration/test_cancelled.py::test_ctrl_c_in_the_middle_of_an_acquisition",
        "tests/client/test_async.py::test_a_cancelled_acquire_leaves_nothing_behind",
        "tests/client/test_async.py::test_a_grant_whose_answer_is_not_awaited_is_undone",
        "tests/integration/test_cancelled.py::test_tasks_that_are_cancelled",
    ],
    "A retried acquire takes effect only once": [
        "tests/client/test_failover.py::test_an_answer_that_was_lost_is_asked_for_again_and_acts_once",
        "tests/integration/repeats.py::a_lost_answer_is_asked_for_again",
        "tests/machine/test_request_ids.py::test_no_retry_acts_twice_whenever_it_comes",
        "tests/client/test_failover.py::test_an_unknown_outcome_carries_the_request",
        "tests/client/test_locks.py::test_an_outcome_that_stays_unknown_is_cancelled_in_the_background",
        "tests/client/test_failover.py::test_without_a_leader_nothing_was_changed",
    ],
    "asyncio": [
        "tests/client/test_async.py::test_a_lock_is_held_inside_and_free_after",
        "tests/client/test_async_loops.py::test_loops_in_several_threads_take_turns",
        "tests/client/test_greenlets.py::test_everything_works_and_other_greenlets_run_meanwhile",
    ],
    "Shows who holds a lock": [
        "tests/cli/test_explain.py::test_who_holds_it_why_until_when_and_who_is_next",
        "tests/cli/test_explain.py::test_the_chain_of_waits_across_names",
        "tests/machine/test_queries.py::test_get_lists_holders_and_waiters_in_order",
    ],
    "Leader election": [
        "tests/client/test_elections.py::test_whoever_is_elected_says_where_it_is",
        "tests/client/test_elections.py::test_leaders_are_observed_as_they_come_and_go",
    ],
}
NAMED = sorted({tuple(test.split("::")) for tests in EVIDENCE.values() for test in tests})


def cells(line: str) -> list[str]:
    return [cell.strip() for cell in line.strip().strip("|").split("|")]


def tables() -> list[list[list[str]]]:
    """Each with its heading first; the line between that and the rows is left out."""
    blocks = re.findall(r"(?:^\|.*\n)+", TEXT, flags=re.MULTILINE)
    return [[cells(line) for line in (lines[0], *lines[2:])] for lines in (block.splitlines() for block in blocks)]


def test_the_same_libraries_stand_in_each_table_with_their_versions() -> None:
    headings = {tuple(heading[1:]) for heading, *_ in tables()}
    assert len(headings) == 1
    (libraries,) = headings
    ours, *others = libraries
    assert ours == "lockd_client"
    assert len(others) == 5
    assert all(re.search(r" \d+\.\d+\.\d+$", library) for library in others)


def test_no_cell_is_empty_or_missing() -> None:
    for heading, *rows in tables():
        assert rows
        for row in rows:
            assert len(row) == len(heading), row[0]
            assert all(row), row[0]


def test_a_point_stands_there_once() -> None:
    points = [row[0] for _, *rows in tables() for row in rows]
    assert sorted(points) == sorted(set(points))
    assert len(points) > len(WITHOUT_A_TEST)


def test_what_is_said_of_our_client_is_shown_by_a_test() -> None:
    points = {row[0] for _, *rows in tables() for row in rows}
    assert points == set(EVIDENCE) | WITHOUT_A_TEST
    assert all(EVIDENCE.values())


@pytest.mark.parametrize(("file", "name"), NAMED)
def test_a_test_that_is_named_exists(file: str, name: str) -> None:
    path = ROOT / file
    assert path.is_file()
    assert re.search(rf"^(?:async )?def {name}\(", path.read_text(), flags=re.MULTILINE)


@pytest.mark.parametrize("name", sorted({name for _, name in NAMED if not name.startswith("test_")}))
def test_what_is_no_test_is_a_scenario_of_make_integration(name: str) -> None:
    scenarios = (ROOT / "tests" / "integration" / "scenarios.py").read_text().partition("SCENARIOS")[2]
    assert re.search(rf"^ +{name},$", scenarios, flags=re.MULTILINE)
