"""Tests `lockd run` with programs that start work elsewhere, such as srun, mpirun and sbatch."""

import shlex
import signal
import sys

import psutil
import pytest

from lockd.supervision.scripts import find_launches, own_submitter
from tests.cli.running import ENDLESS
from tests.cli.shell import finish
from tests.support.eventually import eventually

SRUN = f"""#!{sys.executable}
import os, signal

signal.signal(signal.SIGTERM, signal.SIG_IGN)
read_fd, write_fd = os.pipe()
if os.fork() == 0:
    os.close(write_fd)
    print(os.environ["LOCKD_FENCE"], flush=True)
    os.read(read_fd, 1)
    open("cancelled", "w").close()
else:
    signal.pause()
"""
"""Like the real srun, this forks a helper that cancels the tasks once its parent has died."""


def install(sh, name, text):
    (sh.folder / "bin" / name).write_text(text)
    (sh.folder / "bin" / name).chmod(0o755)


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("failure", ["lock is lost", "run is killed", "watchdog is killed"])
def test_killed_srun_can_still_cancel_its_tasks(sh, lockd_client, failure):
    install(sh, "srun", SRUN)
    process = sh.start("exec lockd run a -c 'srun work; echo finished'")
    token = int(process.stdout.readline())
    if failure == "lock is lost":
        lockd_client.break_hold(token, reason="stuck", stop_within=0)
    else:
        run = psutil.Process(process.pid)
        (watchdog,) = eventually(lambda: [each for each in run.children() if "watchdog" in each.name()])
        (run if failure == "run is killed" else watchdog).kill()
    _, stdout, stderr = finish(process)
    assert (sh.folder / "cancelled").exists()
    assert not stdout
    assert failure == "run is killed" or "elsewhere may still be running" in stderr


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize("name", ["mpiexec.hydra", "bsub"])
def test_launcher_that_no_script_names_is_found_among_the_processes(sh, lockd_client, name):
    install(sh, name, f"#!/bin/sh\n{ENDLESS}")
    code, _, stderr = sh.run(f"LAUNCHER={name} lockd run a --time-limit 2 -- sh -c '$LAUNCHER work; true'")
    assert code == 124
    assert f"elsewhere with {name.partition('.')[0]} may still be running" in stderr
    assert lockd_client.is_locked("a")


@pytest.mark.slow
@pytest.mark.linux
def test_launcher_that_the_watchdog_has_killed_is_reported(sh):
    install(sh, "mpirun", f"#!/bin/sh\necho $$; {ENDLESS}")
    process = sh.start("LAUNCHER=mpirun exec lockd run a --ttl 4 -- sh -c '$LAUNCHER work; true'")
    pid = int(process.stdout.readline())
    process.send_signal(signal.SIGSTOP)
    eventually(lambda: not psutil.pid_exists(pid))
    process.send_signal(signal.SIGCONT)
    code, _, stderr = finish(process)
    assert code == 75, stderr
    assert "elsewhere with mpirun may still be running" in stderr


@pytest.mark.slow
@pytest.mark.parametrize("command", ["-c 'sbatch job.sh'", "-- submit"])
def test_run_record_around_a_script_with_a_submission_warns_even_with_quiet(sh, command):
    install(sh, "sbatch", "#!/bin/sh\necho Submitted batch job 7")
    install(sh, "submit", "#!/bin/sh\nsbatch job.sh")
    code, stdout, stderr = sh.run(f"lockd run a --once v1 --quiet {command}")
    assert (code, stdout) == (0, "Submitted batch job 7\n")
    assert "a (key v1) counts as done even if the job fails" in stderr
    assert "sbatch --wait" in stderr


@pytest.mark.slow
def test_once_refuses_a_command_that_is_a_submission(sh, lockd_client):
    install(sh, "sbatch", "#!/bin/sh\necho Submitted batch job 7")
    code, stdout, stderr = sh.run("lockd run a --once v1 -- sbatch job.sh")
    assert (code, stdout) == (64, "")
    assert "use `sbatch --wait`. If only the submission matters, pass --trust-exit-code" in stderr
    assert lockd_client.run_record("a", "v1") is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "rest",
    ["--once v1 -- sbatch --wait job.sh", "--once v1 --trust-exit-code -- sbatch job.sh", "--every 1d -- sbatch"],
)
def test_submission_that_waits_is_trusted_or_is_scheduled_runs(sh, rest):
    install(sh, "sbatch", "#!/bin/sh\necho Submitted batch job 7")
    assert sh.run(f"lockd run a {rest}")[:2] == (0, "Submitted batch job 7\n")


@pytest.mark.parametrize(
    ("line", "submitter"),
    [
        ("/opt/slurm/bin/sbatch job", "sbatch"),
        ("sbatch --wait job", ""),
        ("sudo -u backup qsub job", ""),
        ("sh -c 'sbatch job'", ""),
    ],
)
def test_submitter_is_certain_only_if_it_is_the_command_itself(line, submitter):
    assert own_submitter(shlex.split(line), {}) == submitter


@pytest.mark.parametrize(
    ("line", "launchers", "submitter"),
    [
        ("/opt/slurm/bin/sbatch job", "sbatch", "sbatch"),
        ("sbatch --wait job", "sbatch", ""),
        ("sbatch -QW job", "sbatch", ""),
        ("sbatch --wait-all-nodes=1 --wrap 'srun work'", "sbatch", "sbatch"),
        ("qsub -W depend=afterok:1 job", "qsub", "qsub"),
        ("qsub -W block=true job", "qsub", ""),
        ("qsub -sync y job", "qsub", ""),
        ("bsub -W 60 job", "bsub", "bsub"),
        ("bsub -K job", "bsub", ""),
        ("env A=1 nice -n 5 timeout 1h mpirun.openmpi work", "mpirun", ""),
        ("sudo -u backup sbatch job", "sbatch", "sbatch"),
        ("su ada -c 'cd /srv && bsub < job'", "bsub", "bsub"),
        ("bash -euo pipefail -c 'prepare | srun work'", "srun", ""),
        ("sh -c 'id=$(sbatch job)'", "sbatch", "sbatch"),
        ("""sh -c 'id="$(sbatch --parsable "$job")"'""", "sbatch", "sbatch"),
        ("sh -c 'for x in a b; do if true; then qsub $x; fi; done'", "qsub", "qsub"),
        ("ssh login sbatch job", "ssh", ""),
        ("sh -c 'echo sbatch; command -v qsub > bsub # srun'", "", ""),
        ("sh -c 'case $1 in a) true;; sbatch|qsub) srun work;; esac'", "srun", ""),
        ("env grep sbatch log", "", ""),
        ("sh -o", "", ""),
        ("""sh -c '"" "unclosed'""", "", ""),
    ],
)
def test_launchers_are_found_in_a_command_line(line, launchers, submitter):
    assert find_launches(shlex.split(line), {}) == (frozenset(launchers.split()), submitter)


def test_launchers_are_found_in_nested_scripts_but_not_in_here_documents(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "outer").write_text("cat > job <<'END'\nsrun isn't run\nEND\n./inner\nsh outer\n")
    (tmp_path / "inner").write_text("#!/usr/bin/env bash\nsbatch \\\n  --wait job\nbsub job\n")
    (tmp_path / "inner").chmod(0o755)
    assert find_launches(["sh", "outer"], {}) == (frozenset({"sbatch", "bsub"}), "bsub")


@pytest.mark.parametrize(
    ("program", "line", "waits"),
    [
        ("sbatch", "#SBATCH --mem=8G --wait", True),
        ("sbatch", "#SBATCH -W", True),
        ("sbatch", "#SBATCH --mem=8G # --wait", False),
        ("qsub", "#$ -sync y", True),
        ("qsub", "#PBS -W block=true", True),
        ("bsub", "#BSUB -K", True),
        ("bsub", "#BSUB -W 60", False),
    ],
)
def test_submitter_counts_as_waiting_if_the_job_script_says_so(tmp_path, program, line, waits):
    (tmp_path / "job").write_text(f"#!/bin/sh\n{line}\nwork\n")
    assert own_submitter([program, str(tmp_path / "job")], {}) == ("" if waits else program)


@pytest.mark.slow
def test_once_accepts_a_submitter_whose_script_on_standard_input_makes_it_wait(sh):
    install(sh, "bsub", "#!/bin/sh\ncat")
    assert sh.run("echo '#BSUB -K' > job; lockd run a --once v1 -- bsub < job") == (0, "#BSUB -K\n", "")
