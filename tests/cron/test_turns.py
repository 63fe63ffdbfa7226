"""Tests what happens to a scheduled time if its job fails, overlaps or cannot start, and how it is run by hand."""

import shutil
import signal
import sys

import pytest

from tests.cli.command import run
from tests.cron.hosts import KEY, UNTIL_GO
from tests.cron.schedulers import replace_file
from tests.support.eventually import TIMEOUT_S, eventually

slow = pytest.mark.slow
NEXT_DAY = "2024-01-02T04:00"


@pytest.mark.slow
def test_failed_job_is_repeated_neither_by_another_host_nor_after_a_restart(hosts, lockd_server):
    hosts.write(a="echo sent >> mails; exit 3")
    first, _ = hosts.start(), hosts.start()
    hosts.reach()
    hosts.wait_for(f"a: failed {KEY}")
    hosts.wait_for(f"a: skipped {KEY}")
    assert first.stop() == 0
    skipped = hosts.start().wait_for(f"a: skipped {KEY}: attempt 1 by ")
    assert " failed at " in skipped
    assert skipped.endswith("(exit code 3)")
    assert hosts.read("mails") == "sent\n"
    assert "failed  exit code 3" in run(lockd_server.endpoint, "runs", "jobs").stdout


@slow
def test_cluster_knows_why_each_job_has_failed(hosts, lockd_client):
    hosts.write(
        **{"hung --time-limit 0.1": UNTIL_GO, "delayed --time-limit 0.1 --lock-delay 5": UNTIL_GO},
        killed="kill -USR1 $$",
        crashed="sh -c 'sleep 600 & kill -KILL $$' && echo done",
        stopped=UNTIL_GO,
    )
    scheduler = hosts.start()
    hosts.reach()
    for awaited in ("hung: failed", "delayed: failed", "killed: failed", "crashed: failed", "stopped: started"):
        scheduler.wait_for(awaited)
    for awaited in ("lockd cron: waiting for", "stopped: failed"):
        scheduler.send(signal.SIGTERM)
        scheduler.wait_for(awaited)
    assert {each.name: (each.failure, each.failure_code, each.is_final) for each in lockd_client.runs()} == {
        "crashed": ("exit_code", 137, True),
        "delayed": ("time_limit", 0, True),
        "hung": ("time_limit", 0, True),
        "killed": ("signal", signal.SIGUSR1, True),
        "stopped": ("stopped", signal.SIGTERM, False),
    }


@slow
def test_overlapping_job_starts_each_time_once_and_keeps_one_name(hosts, lockd_server, lockd_client):
    hosts.write(**{"a --overlap": f"echo $LOCKD_RUN_KEY >> starts; echo $LOCKD_NAME >> names; {UNTIL_GO}"})
    hosts.start()
    hosts.start()
    for key in (KEY, NEXT_DAY):
        hosts.reach(key)
        hosts.wait_for(f"a: started {key}")
        lockd_server.until_waiting(f"a@{key}")
    hosts.go()
    hosts.wait_for("a: finished", count=2)
    hosts.wait_for("a: skipped", count=2)
    assert sorted(hosts.read("starts").split()) == [KEY, NEXT_DAY]
    assert hosts.read("names").split() == ["a", "a"]
    assert [(job.name, job.failed) for job in lockd_client.periodic_jobs()] == [("a", False)]


@slow
def test_log_recommends_a_break_and_a_time_limit_before_overlap_if_an_earlier_run_is_still_going(hosts, lockd_server):
    hosts.write(**{"a --no-wait": UNTIL_GO})
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for("a: started")
    hosts.reach(NEXT_DAY)
    line = scheduler.wait_for(f"a: did not run {NEXT_DAY}: the run {KEY} by ")
    (holder,) = lockd_server.holders("a")
    assert line.index("`lockd runs pause a --for") < line.index("`lockd runs cancel")
    assert line.index(f"`lockd runs cancel a {holder.key}") < line.index("--time-limit") < line.index("--overlap")


@slow
def test_one_of_two_schedules_under_a_name_is_logged_as_not_run_and_its_scheduler_goes_on(hosts):
    for file, days in ("daily", "*"), ("weekly", "mon"):
        hosts.crontab = hosts.home / file
        hosts.crontab.write_text(f"# lockd: a\n0 4 * * {days} echo $LOCKD_RUN_KEY >> starts\n")
        hosts.start()
    hosts.reach()
    (line,) = hosts.wait_for(f"a: did not run {KEY}: ")
    assert "give each a name of its own" in line
    hosts.reach(NEXT_DAY)
    hosts.wait_for(f"a: finished {NEXT_DAY}")
    assert hosts.read("starts").split() == [KEY, NEXT_DAY]


@slow
def test_waiting_host_starts_no_process(hosts, lockd_server, lockd_client):
    hosts.write(a="true")
    scheduler = hosts.start()
    with lockd_client.lock("a", ttl=600):
        hosts.reach()
        lockd_server.until_waiting("a")
        assert scheduler.runs() == []
    scheduler.wait_for("a: finished")


@slow
def test_run_that_dies_before_its_job_has_started_is_tried_again_even_with_one_attempt(hosts):
    with (hosts.clock.folder / "sitecustomize.py").open("a") as file:
        file.write(
            "import os, lockd.run.execution as execution\n"
            "guarding = execution.Execution.guarding\n"
            "def die_once(*arguments):\n"
            "    if not os.path.exists('died'):\n"
            "        os.mkdir('died')\n"
            "        os.kill(os.getpid(), 9)\n"
            "    return guarding(*arguments)\n"
            "execution.Execution.guarding = die_once\n"
        )
    hosts.write(**{"a --attempts 1": "echo ran >> runs"})
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for(f"a: could not start {KEY}, and tries again in 1s: lockd run was killed")
    scheduler.wait_for(f"a: finished {KEY}")
    assert hosts.read("runs") == "ran\n"


@slow
def test_host_that_cannot_start_a_run_leaves_the_only_attempt_to_another(hosts, lockd_server):
    customization = hosts.clock.folder / "sitecustomize.py"
    healthy = customization.read_text()
    customization.write_text(
        f"{healthy}import os, lockd.run.execution as execution\n"
        "execution.Execution.guarding = lambda *_: os.kill(os.getpid(), 9)\n"
    )
    hosts.write(**{"a --attempts 1": "echo $LOCKD_ATTEMPT >> runs"})
    sick = hosts.start()
    hosts.reach()
    sick.wait_for(f"a: could not start {KEY}")
    assert sick.stop() == 0
    assert "failed  not started" in run(lockd_server.endpoint, "runs", "jobs").stdout
    customization.write_text(healthy)
    hosts.start().wait_for(f"a: finished {KEY}")
    assert hosts.read("runs") == "1\n"


@slow
def test_host_that_has_lost_the_directory_of_a_job_uses_up_no_attempt(hosts):
    directory = hosts.home / "app"
    directory.mkdir()
    hosts.crontab.write_text(f"HOME={directory}\n# lockd: a --attempts 1\n0 4 * * * true\n")
    scheduler = hosts.start()
    directory.rmdir()
    hosts.reach()
    scheduler.wait_for(f"a: could not start {KEY}")
    directory.mkdir()
    scheduler.wait_for(f"a: finished {KEY}")


@slow
def test_jobs_finish_and_start_after_the_fork_server_has_died(hosts):
    hosts.write(a=UNTIL_GO)
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for("a: started")
    scheduler.descendants()
    scheduler.fork_server().kill()
    hosts.go()
    scheduler.wait_for(f"a: finished {KEY}")
    hosts.reach(NEXT_DAY)
    scheduler.wait_for(f"a: finished {NEXT_DAY}")
    scheduler.wait_for("a: warning: the fork server has died")


@slow
def test_scheduler_runs_jobs_while_its_installation_is_being_replaced(hosts, tmp_path):
    code = tmp_path / "installed"
    for name in ("lockd", "lockd_client"):
        shutil.copytree(sys.modules[name].__path__[0], code / name)
    hosts.write(a="true", b="exit 1")
    scheduler = hosts.start(code=str(code))
    shutil.rmtree(code)
    hosts.write(a="true", b="exit 1", **{"c --timezone Europe/London": "true"})
    scheduler.wait_for("c: next due")
    hosts.reach()
    for awaited in ("a: finished", "b: failed", "c: finished"):
        scheduler.wait_for(awaited)
    assert scheduler.stop() == 0
    assert not any("Traceback" in line for line in scheduler.lines)


@slow
def test_scheduler_and_its_runs_import_nothing_once_it_has_started(hosts):
    imported = hosts.home / "imported"
    with (hosts.clock.folder / "sitecustomize.py").open("a") as file:
        file.write(
            "import os, sys\n"
            "def record(event, arguments):\n"
            f"    if event == 'import' and os.path.exists('{imported}'):\n"
            f"        with open('{imported}', 'a') as file:\n"
            "            print(arguments[0], file=file)\n"
            "sys.addaudithook(record)\n"
        )
    hosts.write(a="exit 1")
    scheduler = hosts.start()
    imported.touch()
    hosts.reach()
    scheduler.wait_for("a: failed")
    assert imported.read_text() == ""


@slow
def test_run_by_hand_repeats_a_failed_job_and_clears_its_failure(hosts, lockd_client):
    hosts.crontab.write_text("WORD=fixed\n# lockd: a\n0 4 * * * echo $WORD; cat; test -e go%input\n")
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for("a: failed")
    assert hosts.start("--run", "a", is_awaited=False).process.wait(TIMEOUT_S) == 1
    assert lockd_client.periodic_jobs()[0].failed
    hosts.go()
    by_hand = hosts.start("--run", "a", is_awaited=False)
    assert by_hand.process.wait(TIMEOUT_S) == 0
    assert by_hand.lines[1:3] == ["a | fixed", "a | input"]
    assert not lockd_client.periodic_jobs()[0].failed
    hosts.reach(NEXT_DAY)
    scheduler.wait_for(f"a: finished {NEXT_DAY}")


def test_run_by_hand_lists_the_jobs_if_the_name_is_unknown(hosts):
    hosts.write(a="true", b="true")
    result = run(None, "cron", str(hosts.crontab), "--run", "c")
    assert result.exit_code == 65
    assert result.stderr.endswith("has no job named c. Its jobs are: a, b\n")


@slow
def test_connection_options_reach_a_lockd_run_inside_a_job(hosts):
    endpoint = hosts.environment["LOCKD_ENDPOINTS"]
    hosts.environment["LOCKD_ENDPOINTS"] = "127.0.0.1:1"
    hosts.write(a=f"{sys.executable} -m lockd run inner -- echo nested")
    scheduler = hosts.start("--endpoint", endpoint)
    hosts.reach()
    scheduler.wait_for("a | nested")


@slow
def test_sigquit_lets_a_running_job_finish_and_stops_the_scheduler(hosts, lockd_client):
    hosts.write(a=UNTIL_GO)
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for("a: started")
    scheduler.send(signal.SIGQUIT)
    scheduler.wait_for("lockd cron: waiting for")
    hosts.go()
    assert scheduler.process.wait(TIMEOUT_S) == 0
    assert eventually(lambda: lockd_client.run_record("a", KEY)).succeeded


@slow
def test_job_that_signals_its_own_process_group_fails_and_is_not_repeated(hosts, lockd_client):
    hosts.write(
        term="echo term >> runs; sh -c 'kill 0'; sleep 600",
        tidy="echo tidy >> runs; trap 'exit 0' TERM; sh -c 'kill 0'",
        kill="echo kill >> runs; kill -9 0",
    )
    hosts.start()
    hosts.start()
    hosts.reach()
    for name in ("term", "tidy", "kill"):
        assert "(killed by SIG" in hosts.wait_for(f"{name}: skipped {KEY}")[0]
    assert sorted(hosts.read("runs").split()) == ["kill", "term", "tidy"]
    assert [job.failed for job in lockd_client.periodic_jobs()] == [True] * 3


@slow
def test_waiting_host_runs_the_edited_command_with_its_old_options(hosts, lockd_server, lockd_client):
    hosts.write(**{"a --owner old": "echo old >> runs"})
    scheduler = hosts.start()
    with lockd_client.lock("a", ttl=600):
        hosts.reach()
        lockd_server.until_waiting("a")
        replace_file(hosts.crontab, "WORD=new\n# lockd: a --owner new\n0 4 * * * echo $WORD $(cat) >> runs%input\n")
        scheduler.wait_for("lockd cron: loaded 1 job", count=2)
    scheduler.wait_for(f"a: finished {KEY}")
    assert hosts.read("runs") == "new input\n"
    assert lockd_client.run_record("a", KEY).owner == "old"
    hosts.reach(NEXT_DAY)
    scheduler.wait_for(f"a: finished {NEXT_DAY}")
    assert lockd_client.run_record("a", NEXT_DAY).owner == "new"


@slow
def test_edit_is_applied_whole_if_a_new_option_does_not_fit_the_old_schedule(hosts, lockd_server, lockd_client):
    hosts.crontab.write_text("# lockd: a\n* 4 * * * echo old\n# lockd: removed\n0 4 * * * true\n")
    scheduler = hosts.start()
    with lockd_client.lock_all(["a", "removed"], ttl=600):
        hosts.reach()
        lockd_server.until_waiting("a")
        lockd_server.until_waiting("removed")
        hosts.write(**{"a --grace 60s": "echo new"})
        scheduler.wait_for(f"removed: left {KEY}")
    scheduler.wait_for("a | new")


@slow
def test_run_by_hand_stops_waiting_if_its_job_is_removed(hosts, lockd_server, lockd_client):
    hosts.write(a="true")
    with lockd_client.lock("a", ttl=600):
        by_hand = hosts.start("--run", "a", is_awaited=False)
        lockd_server.until_waiting("a")
        hosts.write(b="true")
        assert by_hand.process.wait(TIMEOUT_S) == 75
