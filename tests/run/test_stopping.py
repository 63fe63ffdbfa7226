"""Tests when `lockd run` stops its command, and that the lock passes on only after the work has ended."""

import re
from signal import SIGABRT, SIGALRM, SIGKILL, SIGSEGV, SIGTERM, SIGTSTP, SIGTTIN, SIGUSR1, SIGXCPU
from unittest.mock import Mock

import pytest

from lockd.supervision import processes
from lockd_client import Unavailable


def test_healthy_command_gets_no_signal_however_long_it_runs(run):
    run.at(200, run.child.exit)
    assert run.execute() == 0
    assert run.events == {"released": 200}
    assert not run.said


@pytest.mark.parametrize("ttl", [1, 60])
def test_watchdog_learns_of_each_renewal_in_time_and_would_kill_within_the_lease(run, ttl):
    def check_deadlines():
        now = run.timeline.now
        assert now < run.watchdog.terminate_at < run.watchdog.kill_at < now + ttl

    run.hold.ttl = ttl
    for step in range(1, 60):
        run.at(step * ttl / 20, check_deadlines)
    run.at(3 * ttl, run.child.exit)
    assert run.execute() == 0


# ---- lost locks


@pytest.mark.parametrize(
    ("ttl", "grace", "granted"), [(60, None, 10), (120, None, 10), (6, None, 1), (60, 20, 20), (10, 20, 5)]
)
def test_command_is_dead_before_a_lease_that_is_not_renewed_expires(run, ttl, grace, granted):
    run.on_start.side_effect = lambda: setattr(run.hold, "ttl", ttl)  # Only the grant tells which TTL applies.
    run.child.ignored = {SIGTERM}
    run.at(0, run.hold.stop_renewals)
    assert run.execute(grace=grace) == 75
    assert run.order == ["SIGTERM", "SIGKILL", "released"]
    assert 0.9 * ttl < run.events["SIGKILL"] < ttl
    assert run.grace == granted
    assert run.said.count("sending SIGTERM to job") == 1
    assert run.said.endswith("a was lost because it could not be renewed; job was killed")


@pytest.mark.parametrize(("options", "is_released"), [({}, True), ({"lock_delay": 0.5}, False)])
def test_clean_exit_after_the_sigterm_of_an_expiring_lease_is_no_success(run, options, is_released):
    run.child.ignored = {SIGTERM}
    run.hold.stop_renewals()
    run.at(50, run.child.exit)
    assert run.execute(once="v1", trust_exit_code=True, **options) == 75
    assert ("released" in run.events) == is_released
    assert run.said.endswith("job was terminated because a could not be renewed")


def test_message_keeps_the_errors_of_renewals_that_recover_while_the_command_stops(run):
    run.child.ignored = {SIGTERM}
    run.hold.stop_renewals()
    run.hold.trouble = "Tried db1"
    run.at(52, setattr, run.hold, "trouble", "")
    assert run.execute() == 75
    assert run.said.endswith("job was killed. Tried db1")


@pytest.mark.parametrize(("grace", "within"), [(None, 10), (5, 10), (20, 10), (None, 1)])
def test_break_is_confirmed_after_the_command_is_dead_and_before_the_cluster_gives_up(run, grace, within):
    run.child.ignored = {SIGTERM}
    run.at(2.5, run.hold.break_within, within)
    assert run.execute(grace=grace, lock_delay=5) == 75
    assert run.order == ["SIGTERM", "SIGKILL", "released"]
    assert run.events["SIGTERM"] == 2.5
    assert run.events["released"] < 2.5 + within
    wanted = grace or 1
    assert min(wanted, within - 1) <= run.grace <= wanted
    assert run.said.endswith("a was taken away; job was killed")


def test_break_of_an_expiring_lease_is_reported_as_a_break(run):
    run.child.ignored = {SIGTERM}
    run.hold.stop_renewals()
    run.at(50, run.hold.break_within, 5)
    run.at(50.5, run.child.exit)
    assert run.execute() == 75
    assert run.said.endswith("a was taken away; job was killed")


def test_lost_lock_kills_background_work_at_once(run):
    run.child.background = ["worker"]
    run.at(1, run.child.exit)
    run.at(2.5, run.hold.lose)
    assert run.execute(once="v1") == 75
    assert run.events == {"SIGKILL": 2.5, "released": 2.5}
    assert run.said.endswith("a was taken away; the background work of job was killed")


@pytest.mark.parametrize("sent", ["is_terminated", "is_killed"])
def test_command_that_the_watchdog_has_ended_is_no_success(run, sent):
    run.at(1.5, setattr, run.child, sent, True)
    run.at(1.5, run.child.exit)
    assert run.execute(once="v1") == 75
    assert run.events == {"released": 1.5}


@pytest.mark.parametrize(
    ("pause", "lost_at", "is_blamed"), [(25, 40, True), (25, 55, True), (25, 70, False), (18, 30, False)]
)
def test_loss_is_blamed_on_a_pause_only_if_that_was_long_and_recent(run, pause, lost_at, is_blamed):
    run.at(5, run.timeline.skip, pause)
    run.at(lost_at, run.hold.lose)
    assert run.execute() == 75
    assert "a was taken away" in run.said
    assert ("did not run for" in run.said) == is_blamed
    reported = [int(seconds) for seconds in re.findall(r"did not run for (\d+)s", run.said)]
    assert reported == pytest.approx([pause] if is_blamed else [], abs=2)


# ---- time limits and notices


@pytest.mark.parametrize(("grace", "sigkill"), [(None, 3.5), (5, 7.5)])
def test_time_limit_gives_the_command_its_grace_period(run, grace, sigkill):
    run.child.ignored = {SIGTERM}
    assert run.execute(time_limit=2.5, grace=grace) == 124
    assert run.events == {"SIGTERM": 2.5, "SIGKILL": sigkill, "released": sigkill}
    assert "another user" not in run.said


def test_stop_is_explained_even_if_the_command_has_used_up_all_threads(run, monkeypatch):
    thread = Mock(start=Mock(side_effect=RuntimeError))
    monkeypatch.setattr("lockd.run.messages.threading", Mock(Thread=Mock(return_value=thread)))
    assert run.execute(time_limit=2) == 124
    assert "stopped at its time limit" in run.said


def test_time_limit_is_recorded_as_such_with_a_short_lease(run):
    run.hold.ttl = 1
    assert run.execute(once="v1", no_retry=True, time_limit=2) == 124
    assert run.hold.failures == [("time_limit", 0, True)]


def test_lost_lock_cuts_the_grace_period_of_a_time_limit_short(run):
    run.child.ignored = {SIGTERM}
    run.at(3, run.hold.lose)
    assert run.execute(time_limit=2, grace=20) == 75
    assert run.events == {"SIGTERM": 2, "SIGKILL": 3, "released": 3}


def test_command_that_gives_way_to_a_waiter_may_run_again(run):
    run.hold.key = "v1"
    run.child.ignored = {SIGUSR1}
    run.at(2.5, run.hold.want)
    run.at(4, run.child.exit)
    assert run.execute(when_wanted=SIGUSR1, no_retry=True) == 128 + SIGUSR1
    assert run.events == {"SIGUSR1": 2.5, "released": 4}
    assert run.hold.failures == [("stopped", SIGUSR1, False)]
    assert "a is wanted by a waiter: sending SIGUSR1 to job" in run.said


# ---- work that cannot be killed


def test_work_of_another_user_keeps_its_lock_past_the_time_limit(run):
    run.child.is_other_user = True
    run.at(20, run.child.exit)
    assert run.execute(time_limit=2) == 124
    assert run.events == {"released": 20}
    assert run.said.count("a is held until it exits") == 1


def test_break_is_not_confirmed_while_work_of_another_user_goes_on(run):
    run.child.is_other_user = True
    run.at(2, run.hold.break_within, 10)
    run.at(20, run.child.exit)
    assert run.execute() == 75
    assert run.events == {"released": 20}
    assert run.said.count("Someone else may hold the lock now") == 1
    assert run.said.endswith("job kept running, and has now exited")


@pytest.mark.parametrize(("gone_at", "release"), [(4, {"released": 4}), (60, {})])
def test_close_option_releases_a_stopped_job_only_if_its_children_have_died(run, gone_at, release):
    run.child.background = ["worker"]
    run.child.ignored = {SIGTERM, SIGKILL}
    run.at(2, run.child.exit)
    run.at(gone_at, run.child.end_background)
    assert run.execute(close=True, time_limit=1.5) == 124
    assert run.events == {"SIGTERM": 1.5, "SIGKILL": 2} | release


@pytest.mark.parametrize("ending", ["exit", "time limit", "break", "crash", "killed watchdog"])
def test_stopped_job_leaves_its_lock_to_expire_if_processes_may_be_hidden(run, ending):
    run.child.has_hidden_daemons = True
    run.child.background = ["worker"] if ending == "crash" else []
    actions = {
        "exit": run.child.exit,
        "time limit": lambda: None,
        "break": lambda: run.hold.break_within(10),
        "crash": lambda: run.child.exit(-SIGKILL),
        "killed watchdog": lambda: setattr(run.child, "lost_helper", "watchdog"),
    }
    run.at(1, actions[ending])
    run.execute(time_limit=10)
    assert ("released" in run.events) == (ending == "exit")


@pytest.mark.parametrize(("command", "running"), [("ssh db load", set()), ("job", {"ssh"})])
def test_stopped_job_leaves_its_lock_to_expire_if_it_has_started_remote_work(run, command, running):
    run.child.launchers = running
    assert run.execute(command, time_limit=2) == 124
    assert run.events == {"SIGTERM": 2}


# ---- background processes


@pytest.mark.parametrize("status", [-SIGKILL, -SIGSEGV, 128 + SIGKILL, -SIGXCPU, -SIGALRM])
@pytest.mark.parametrize("program", ["worker", "srun"])
def test_crash_stops_what_the_command_has_left_behind(run, status, program):
    run.child.background = [program]
    run.child.ignored = {SIGTERM}
    run.at(1, run.child.exit, status)
    assert run.execute() == 128 + abs(status) % 128
    assert run.order == ["SIGTERM", "SIGKILL", "released"]
    assert run.grace == 1


def test_crash_leaves_the_lock_to_expire_if_processes_may_be_hidden(run):
    run.child.background = ["worker"]
    run.child.has_hidden_daemons = True
    run.at(1, run.child.exit, -SIGSEGV)
    assert run.execute() == 128 + SIGSEGV
    assert run.order == ["SIGTERM"]


def test_background_work_has_ten_seconds_to_finish_after_a_crash(run):
    run.child.background = ["mail"]
    run.at(1, run.child.exit, -SIGKILL)
    run.at(10.9, run.child.end_background)
    assert run.execute() == 128 + SIGKILL
    assert run.order == ["released"]


@pytest.mark.parametrize(
    ("status", "program"),
    [*((code, "worker") for code in (0, 1, 129, 130, 131, 143, -SIGTERM, -SIGUSR1)), (-SIGKILL, "ssh")],
)
def test_background_work_keeps_the_lock_after_an_ordinary_exit_or_if_it_is_remote(run, status, program):
    run.child.background = [program]
    run.at(1, run.child.exit, status)
    run.at(20, run.child.end_background)
    run.execute()
    assert run.events == {"released": 20}
    assert run.said.count(f"job exited and left `{program}`") == 1
    run.child.terminal.take_back.assert_called()


def test_background_work_keeps_the_lock_although_a_single_scan_misses_it(run):
    run.child.background = ["worker"]
    run.child.tracked = Mock(return_value=[])
    run.at(1, run.child.exit)
    run.at(5, run.child.end_background)
    assert run.execute() == 0
    assert run.events == {"released": 5}


@pytest.mark.parametrize("number", [SIGXCPU, SIGALRM])
def test_children_may_clean_up_if_the_signal_that_ended_the_command_reaches_the_run_just_afterwards(run, number):
    run.child.background = ["worker"]
    run.child.ignored = {number}
    run.at(1, run.child.exit, -number)
    run.at(1.4, run.receive, number)
    run.at(20, run.child.end_background)
    assert run.execute() == 128 + number
    assert run.events == {number.name: 1.4, "released": 20}


@pytest.mark.parametrize("number", [SIGTERM, SIGALRM, SIGABRT])
def test_children_may_clean_up_if_a_notice_has_ended_the_shell_around_them(run, number):
    run.child.background = ["worker"]
    run.child.ignored = {number}
    run.at(1, run.hold.want)
    run.at(1.1, run.child.exit, -number)
    run.at(20, run.child.end_background)
    assert run.execute(when_wanted=number) == 128 + number
    assert run.events == {number.name: 1, "released": 20}


def test_children_may_clean_up_if_the_command_has_signalled_its_own_group(run):
    run.child.background = ["worker", "worker"]
    run.child.group_signals = [(SIGTERM, True, False)]
    run.at(1, run.child.exit, -SIGTERM)
    run.at(20, run.child.end_background)
    assert run.execute() == 128 + SIGTERM
    assert run.events == {"released": 20}
    assert "left 2 processes" in run.said
    assert "until they exit; `lockd run` forwards signals to them" in run.said


@pytest.mark.parametrize(("close", "code", "events"), [(False, 3, {"released": 5}), (True, 0, {"succeeded": 1})])
def test_close_option_neither_awaits_nor_judges_background_work(run, close, code, events):
    run.child.background = ["worker"]
    run.child.background_failure = processes.Failure(77, 3)
    run.at(1, run.child.exit)
    run.at(5, run.child.end_background)
    assert run.execute(once="v1", close=close) == code
    assert run.events == events


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("close", [False, True])
def test_daemons_that_outlive_the_lock_are_reported_unless_that_is_intended(run, count, close):
    run.child.daemon_names = ["agent"] * count
    run.at(1, run.child.exit)
    assert run.execute(close=close) == 0
    assert ("running without the lock a" in run.said) != close


# ---- suspension


@pytest.mark.parametrize("ignored", [set(), {SIGTSTP}])
def test_command_is_stopped_before_the_run_and_resumed_with_it(run, ignored):
    run.child.ignored = ignored
    run.suspension = 10
    run.at(2, run.receive, SIGTSTP)
    run.at(20, run.child.exit)
    assert run.execute() == 0
    assert run.order == ["SIGTSTP", "SIGSTOP", "suspended", "SIGCONT", "released"]
    assert run.events["SIGSTOP"] > run.events["SIGTSTP"], "the command needs time to stop its own children"
    assert run.events["SIGCONT"] == pytest.approx(run.events["suspended"] + run.suspension)
    assert "job is stopped, so a is not being renewed" in run.said


def test_command_that_is_slow_to_handle_sigtstp_may_stop_by_itself(run):
    run.child.ignored = {SIGTSTP}
    run.at(2, run.receive, SIGTSTP)
    run.at(2.5, setattr, run.child, "is_stopped", True)
    run.at(20, run.child.exit)
    assert run.execute() == 0
    assert run.events["SIGSTOP"] > 2.5


def test_ctrl_z_that_reaches_only_the_command_suspends_the_whole_job(run):
    run.at(2, run.child.press_ctrl_z)
    run.at(5, run.child.exit)
    assert run.execute() == 0
    assert run.order == ["SIGSTOP", "job suspended", "SIGCONT", "released"]


def test_watchdog_has_the_latest_deadline_while_the_run_is_suspended(run):
    time_left = []

    def note_time_left():
        time_left.append(run.watchdog.kill_at - run.timeline.now)

    run.at(0, note_time_left)
    run.child.stop = note_time_left
    run.at(2, run.receive, SIGTSTP)
    run.at(20, run.child.exit)
    run.execute()
    at_start, at_suspension = time_left
    assert at_suspension == pytest.approx(at_start)


@pytest.mark.parametrize(("suspension", "is_broken"), [(60, False), (10, True), (58.5, True)])
def test_suspended_command_is_not_resumed_without_its_lock(run, suspension, is_broken):
    run.suspension = suspension
    run.hold.has_ended = is_broken
    run.at(2, run.receive, SIGTSTP)
    assert run.execute() == 75
    assert "SIGCONT" not in run.events


def test_suspended_command_is_resumed_within_a_short_lease_even_if_the_cluster_is_down(run):
    run.hold.ttl = 1
    run.hold.locked = Mock(side_effect=Unavailable)
    run.at(2, run.receive, SIGTSTP)
    run.at(2.5, run.child.exit)
    assert run.execute() == 0
    assert run.order == ["SIGTSTP", "SIGSTOP", "suspended", "SIGCONT", "released"]


def test_run_keeps_renewing_if_its_command_cannot_be_stopped(run):
    run.child.is_other_user = True
    run.at(2, run.receive, SIGTSTP)
    run.at(100, run.child.exit)
    assert run.execute() == 0
    assert "suspended" not in run.events


@pytest.mark.parametrize(("number", "has_terminal"), [(SIGTTIN, True), (SIGTTIN, False), (SIGTSTP, True)])
def test_run_is_not_suspended_if_a_pager_only_needs_the_terminal_that_the_command_has(run, number, has_terminal):
    run.child.terminal.exists = has_terminal
    run.at(2, run.receive, number)
    run.at(3, setattr, run.child.terminal, "exists", False)
    run.at(5, run.child.exit)
    assert run.execute() == 0
    assert ("suspended" not in run.events) == (number == SIGTTIN and has_terminal)


# ---- errors in `lockd run` itself


@pytest.mark.parametrize(
    ("options", "child", "is_released"),
    [
        ({}, {}, True),
        ({}, {"ignored": {SIGKILL}}, False),
        ({}, {"launchers": {"ssh"}}, False),
        ({"command": "ssh db load"}, {}, False),
        ({"at_least": 30}, {}, False),
    ],
)
def test_error_kills_the_command_and_releases_only_a_lock_that_protects_nothing(run, options, child, is_released):
    vars(run.child).update(child)
    run.at(2, Mock(side_effect=MemoryError))
    with pytest.raises(MemoryError):
        run.execute(**options)
    assert run.events == {"SIGKILL": 2} | ({"released": 2} if is_released else {})
    assert run.child.is_closed == (SIGKILL not in run.child.ignored)


def test_error_before_the_start_leaves_the_job_to_other_hosts(run):
    run.hold.renew = Mock(side_effect=Unavailable)
    with pytest.raises(Unavailable):
        run.execute("ssh db load", at_least=600)
    assert not run.child.is_started
    assert run.events == {"released": 0}
