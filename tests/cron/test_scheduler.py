"""Tests `lockd cron` in real processes, against an in-process node and on a clock that the tests set."""

import os
import shutil
import signal
import subprocess
from functools import partial

import psutil
import pytest

from tests.cli.running import as_root
from tests.cron.hosts import KEY, UNTIL_GO
from tests.support import examples
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

slow = pytest.mark.slow


def test_script_in_the_path_of_the_crontab_gets_a_warning_if_it_only_submits_a_job(hosts):
    programs = hosts.home / "bin"
    programs.mkdir()
    for name, line in (("nightly", "sbatch job.sh"), ("sbatch", "true")):
        (programs / name).write_text(f"#!/bin/sh\n{line}\n")
        (programs / name).chmod(0o755)
    hosts.crontab.write_text(f"PATH={programs}\n# lockd: a\n0 4 * * * nightly\n")
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for(f"a: finished {KEY}")
    assert any("sbatch only submits a job" in line for line in scheduler.lines)


def test_example_crontab_runs_its_whole_line_on_one_of_two_hosts(hosts, lockd_server):
    programs = hosts.home / "bin"
    programs.mkdir()
    (programs / "pg_dump").write_text(f"#!/bin/sh\necho dumping >&2; {UNTIL_GO}; echo rows\n")
    (programs / "rclone").write_text('#!/bin/sh\ncat "$2" >> uploaded\n')
    for each in programs.iterdir():
        each.chmod(0o755)
    hosts.environment["PATH"] = f"{programs}:{os.environ['PATH']}"
    hosts.crontab.write_text((examples.EXAMPLES / "cron" / "jobs.crontab").read_text())
    both = [hosts.start(), hosts.start()]
    hosts.reach()
    lockd_server.until_waiting("cron/backup")
    hosts.go()
    eventually(lambda: all("finished" in each.lines[-1] or "skipped" in each.lines[-1] for each in both))
    ran, skipped = sorted((each.lines[3:] for each in both), key=len, reverse=True)
    assert ran[:3] == [f"cron/backup: {KEY} is due", f"cron/backup: started {KEY}", "cron/backup | dumping"]
    assert ran[3].startswith(f"cron/backup: finished {KEY} in ")
    assert skipped[1].startswith(f"cron/backup: skipped {KEY}: attempt 1 by ")
    assert (hosts.read("shop.sql"), hosts.read("uploaded")) == ("rows\n", "rows\n")
    assert [each.stop() for each in both] == [0, 0]


@slow
def test_job_gets_its_input_shell_home_and_variables_but_lockd_does_not(hosts):
    (hosts.home / "other").mkdir()
    hosts.crontab.write_text(
        f"SHELL={shutil.which('bash')}\nHOME={hosts.home}/other\nTZ=Asia/Tokyo\nPYTHONHOME=/nowhere\nSECRET=hunter2\n"
        "CRON_TZ=Europe/Berlin\n# lockd: a\n"
        '0 5 * * * echo "${BASH_VERSION:+bash} $PWD $TZ $SECRET $INHERITED $LOCKD_RUN_KEY$LOCKD_CRON_ORDER"; cat;'
        f"printf 100\\%\\%; {UNTIL_GO}%one%two\n"
    )
    hosts.environment["INHERITED"] = "yes"
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for("a | two")
    assert not any("hunter2" in " ".join(each.cmdline()) for each in scheduler.runs())
    (hosts.home / "other/go").touch()
    scheduler.wait_for("a: finished")
    said = [line.removeprefix("a | ") for line in scheduler.lines if line.startswith("a | ")]
    assert said == [f"bash {hosts.home}/other Asia/Tokyo hunter2 yes 2024-01-01T05:00", "one", "two", "100%"]


@slow
def test_failed_job_with_attempts_is_logged_and_repeated_by_the_other_host(hosts):
    hosts.write(**{"a --attempts 2": '[ "$LOCKD_ATTEMPT" = 2 ] || exit 3'})
    both = [hosts.start(), hosts.start()]
    hosts.reach()
    eventually(lambda: any(line.startswith("a: finished") for each in both for line in each.lines))
    assert [each.stop() for each in both] == [0, 0]
    failed, finished = sorted((each.lines[-3:-1] for each in both), key=lambda lines: lines[0])
    assert failed[1].startswith(f"a: failed {KEY} after ")
    assert failed[1].endswith("(exit code 3)")
    assert finished[0] == f"a: started {KEY} (attempt 2)"


@slow
def test_scheduler_that_starts_during_a_long_job_takes_it_over_if_its_host_fails(hosts, lockd_server):
    hosts.write(a=f'[ "$LOCKD_ATTEMPT" = 2 ] || {UNTIL_GO}')
    first = hosts.start()
    hosts.reach()
    first.wait_for("a: started")
    hosts.reach("2024-01-01T06:00")
    second = hosts.start()
    lockd_server.until_waiting("a")
    first.kill_all()
    lockd_server.advance(301)
    second.wait_for(f"a: finished {KEY}")
    assert f"a: started {KEY} (attempt 2)" in second.lines


@slow
def test_sigterm_ends_the_waits_and_lets_a_running_job_finish(hosts, lockd_server, lockd_client):
    hosts.write(running=UNTIL_GO, waiting="touch wrong")
    scheduler = hosts.start()
    with lockd_client.lock("waiting", ttl=600):
        hosts.reach()
        scheduler.wait_for("running: started")
        lockd_server.until_waiting("waiting")
        scheduler.send(signal.SIGTERM)
        scheduler.wait_for(f"waiting: left {KEY} to the other hosts")
        eventually(lambda: not lockd_client.get("waiting").waiters_count)
    hosts.reach("2024-01-02T04:00")
    hosts.go()
    assert scheduler.process.wait(TIMEOUT_S) == 0
    assert [(run.name, run.key, run.succeeded) for run in lockd_client.runs()] == [("running", KEY, True)]
    assert "lockd cron: waiting for these jobs to finish: running. A second signal stops them" in scheduler.lines


@slow
def test_second_signal_stops_a_job_without_recording_a_success_and_a_third_kills_one(hosts, lockd_client):
    hosts.write(polite=f"trap 'exit 0' TERM; echo up; {UNTIL_GO}", deaf=f"trap '' TERM; echo up; {UNTIL_GO}")
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for("polite | up")
    scheduler.wait_for("deaf | up")
    work = scheduler.descendants()
    for awaited in ("lockd cron: waiting for", "polite: failed", "deaf: failed"):
        scheduler.send(signal.SIGINT)
        scheduler.wait_for(awaited)
    assert scheduler.process.wait(TIMEOUT_S) == 130
    assert not any(run.succeeded for run in lockd_client.runs())
    eventually(lambda: not any(_is_alive(each) for each in work))


def _is_alive(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@slow
def test_job_of_a_killed_scheduler_keeps_its_lock_and_can_still_write_output(hosts, lockd_server, lockd_client):
    hosts.write(running=f"{UNTIL_GO}; seq 100000; echo $? > status", waiting="touch wrong")
    scheduler = hosts.start()
    with lockd_client.lock("waiting", ttl=600):
        hosts.reach()
        scheduler.wait_for("running: started")
        lockd_server.until_waiting("waiting")
        scheduler.send(signal.SIGKILL)

        def is_withdrawn():
            lockd_server.advance(0.1)  # A node gives a client that has disconnected some time to come back.
            return not lockd_client.get("waiting").waiters_count

        eventually(is_withdrawn)
    assert lockd_client.run_record("running", KEY).running
    hosts.go()
    eventually(lambda: lockd_client.run_record("running", KEY).succeeded)
    assert hosts.read("status") == "0\n"


@slow
def test_blocked_output_delays_no_job_and_the_dropped_lines_are_reported(hosts, lockd_client):
    hosts.write(loud="yes $(printf 'x\\%.0s' $(seq 1000)) | head -n 20000")

    def has_succeeded(key):
        record = lockd_client.run_record("loud", key)
        return record and record.succeeded

    read_end, write_end = os.pipe()
    with open(read_end) as output:
        scheduler = hosts.start(stdout=write_end, is_awaited=False)
        os.close(write_end)
        next(line for line in output if "connected" in line)
        for key in (KEY, "2024-01-02T04:00"):
            hosts.reach(key)
            eventually(partial(has_succeeded, key))
        seen: list[str] = []
        while sum("finished" in line for line in seen) < 2:
            seen += [line for line in [output.readline()] if " | " not in line]
        scheduler.send(signal.SIGTERM)
        assert "because this output was blocked" in "".join(seen) + output.read()


@slow
def test_restarted_scheduler_makes_up_only_for_a_job_that_the_cluster_knows(hosts):
    hosts.write(old="true")
    first = hosts.start()
    hosts.reach()
    first.wait_for("old: finished")
    first.stop()
    hosts.write(old="true", new="true")
    hosts.reach("2024-01-04T04:14")
    second = hosts.start()
    second.wait_for("old: finished 2024-01-04T04:00")
    assert "old: no host ran the times from 2024-01-02T04:00 to 2024-01-03T04:00" in second.lines
    assert "new: 2024-01-04T04:00 is not caught up on, because the cluster has never seen this job run" in second.lines


@slow
def test_swapped_link_changes_the_jobs_unless_the_new_file_has_errors(hosts):
    def swap(version, text):
        (hosts.home / version).mkdir()
        (hosts.home / version / "crontab").write_text(text)
        (hosts.home / "next").symlink_to(version)
        (hosts.home / "next").replace(hosts.home / "data")

    swap("1", f"# lockd: old\n0 4 * * * {UNTIL_GO}\n")
    hosts.crontab.symlink_to("data/crontab")
    scheduler = hosts.start()
    swap("2", "0 5 * * * echo new\n")
    scheduler.wait_for(f"lockd cron: {hosts.crontab} has errors. The jobs stay as they were")
    hosts.reach()
    scheduler.wait_for("old: started")
    swap("3", "# lockd: new\n0 5 * * * echo new\n")
    assert scheduler.wait_for("old: removed").endswith("lockd runs forget old --job")
    hosts.reach("2024-01-01T05:00")
    scheduler.wait_for("new | new")
    hosts.go()
    scheduler.wait_for("old: finished")


@slow
def test_relative_settings_still_apply_to_a_job_that_runs_in_another_directory(hosts, tmp_path):
    (tmp_path / "client.toml").write_text(f'endpoints = ["{hosts.environment.pop("LOCKD_ENDPOINTS")}"]')
    hosts.environment["LOCKD_CONFIG"] = "client.toml"
    (hosts.home / "lockd.py").write_text("raise SystemExit('wrong module')")
    hosts.write(a="true")
    scheduler = hosts.start()
    hosts.reach()
    scheduler.wait_for("a: finished")


@slow
def test_invalid_connection_settings_end_the_scheduler_at_its_start(hosts):
    hosts.write(a="true")
    scheduler = hosts.start("--token-file", "missing", is_awaited=False)
    assert scheduler.process.wait(TIMEOUT_S) == 65
    assert "missing" in scheduler.wait_for("lockd cron: cannot use the cluster")


@slow
@pytest.mark.linux
@pytest.mark.external
@as_root
def test_scheduler_as_process_1_reaps_orphans_and_stops_on_sigterm(hosts):
    unshare = ("unshare", "--pid", "--fork", "--mount-proc")
    if subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("this needs a PID namespace")
    hosts.write(a=f"setsid -f sh -c 'touch up; {UNTIL_GO}'; until [ -e up ]; do sleep 0.05; done")
    scheduler = hosts.start(under=unshare)
    hosts.reach()
    scheduler.wait_for("a: finished")
    (init,) = psutil.Process(scheduler.process.pid).children()
    assert len(init.children()) == 2
    hosts.go()
    eventually(lambda: len(init.children()) == 1)
    init.terminate()
    assert scheduler.process.wait(TIMEOUT_S) == 0
