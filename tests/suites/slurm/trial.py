"""Runs one cell: submits a recipe, lets something happen to the job while another holder waits, and lists faults."""

import contextlib
import os
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from lockd_client import LockdClient
from tests.suites.holder_failures.journal import Journal
from tests.suites.slurm.cells import PAGE, Cell
from tests.suites.slurm.scheduler import PATH, PATIENCE_S, Slurm
from tests.support.cluster import Cluster
from tests.support.eventually import eventually, sleep_in_real_time
from tests.support.examples import blocks

SNAKEMAKE = Path(sys.prefix, "snakemake", "bin", "snakemake")
"""`make suite NAME=slurm` installs Snakemake here."""
PROGRAM = Path(__file__).with_name("program.py")

CLEAN_UP_S = 2.0
"""A program cleans up for this long, so that a second SIGTERM or an early release of the lock would show."""
PAUSE_S = 4.0
"""Slurm takes two seconds to suspend a job, so a short suspension lasts a little longer than that."""
SURVIVAL_S = 20.0
"""A program that lives this long after both its job and its lock have ended has been left behind."""
RESUMPTION_S = 10.0
"""The page allows a moment of overlap when a job resumes. Even on a busy machine, anything longer is not a moment."""
RUNNING = ("RUNNING", "SIGNALING")
"""The states of a running job. It has the second while Slurm delivers a checkpoint signal."""
LOST = 75
MAY_OVERLAP = re.compile(r"may (still be running|go on)")


@dataclass
class Result:
    """What a cell found. `excused` describes an overlap that lockd had announced."""

    cell: Cell
    faults: list[str] = field(default_factory=list)
    excused: str = ""
    log: str = ""

    @property
    def has_passed(self) -> bool:
        if self.cell.mistake:
            return any(self.cell.mistake.fault in fault for fault in self.faults)
        return not self.faults


def install_programs(folder: Path) -> None:
    """Creates the programs that the recipes run."""
    folder.mkdir()
    work = f"exec {shlex.join([sys.executable, '-IS', str(PROGRAM)])}"
    for name, text in {"build-index": work, "solve": work, "train": work, "align": "echo >> aligned"}.items():
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    (folder / "lockd").symlink_to(Path(sys.executable).with_name("lockd"))
    (folder / "snakemake").symlink_to(SNAKEMAKE)


class Trial:
    """Runs a cell in a new folder, beside which the programs are installed in `bin`."""

    def __init__(self, cell: Cell, folder: Path, slurm: Slurm, cluster: Cluster, client: LockdClient) -> None:
        folder.mkdir()
        self._cell, self._recipe, self._folder = cell, cell.recipe, folder
        self._slurm, self._client = slurm, client
        self._journal, self._result = Journal(folder), Result(cell)
        self._key = folder.name
        self._job = ""
        self._granted = threading.Event()
        self._environment = {
            "PATH": f"{folder.parent / 'bin'}:{PATH}",
            "HOME": str(folder),
            "TMPDIR": str(folder),
            "LOCKD_CONFIG": os.devnull,
            "LOCKD_ENDPOINTS": ",".join(cluster.endpoints()),
            "RELEASE": self._key,
            "PROJECT": self._key,
        }

    def run(self) -> Result:
        (self._folder / "job.sh").write_text(self._cell.script)
        (self._folder / "Snakefile").write_text(blocks(PAGE, "Snakemake", "text")[0])
        try:
            self._job = self._submit()
            self._wait(lambda: len(self._journal.writers("started")) == self._recipe.tasks)
            with self._next_holder():
                getattr(self, f"_{self._cell.event}")()
                self._check_overlap()
            self._check_record(attempts=1)
            if self._cell.event == "requeue":
                self._run_again()
            elif self._cell.event == "finish" and self._recipe.has_record:
                self._check_that_later_job_skips_the_work()
        except AssertionError as error:
            self._result.faults.append(str(error))
        finally:
            self._tell_program("finish")
            self._tell_program("cleaned")
            with contextlib.suppress(AssertionError):  # The job has usually ended.
                self._slurm.run("scancel", self._job)
        self._result.log = self._log()
        return self._result

    # ---- events

    def _finish(self) -> None:
        self._tell_program("finish")
        self._expect_end("COMPLETED", 0)
        self._expect("finished", 1)
        self._expect("SIGTERM", 0)

    def _cancel(self) -> None:
        self._slurm.run("scancel", self._job)
        self._expect_clean_up("CANCELLED")

    def _requeue(self) -> None:
        self._slurm.run("scontrol", "requeuehold", self._job)
        self._expect_clean_up("PENDING")

    def _timeout(self) -> None:
        """Lets the time run out. A warning comes first, and the program does not exit for it."""
        self._slurm.run("scontrol", "update", f"JobId={self._job}", "EndTime=now+2")
        self._wait(lambda: self._slurm.job(self._job)["JobState"] not in RUNNING, every_s=2)
        # lockd cannot intercept what Slurm sends to the program itself. That is two signals for a task of srun, and
        # under linuxproc it is one even after a warning. The kernel may merge the two.
        is_warned_too = self._recipe.warning == "SIGTERM" and self._cell.mode == "linuxproc"
        self._expect_clean_up("TIMEOUT", sigterms=(1, 2) if is_warned_too or self._recipe.has_launcher else (1,))

    def _warning(self) -> None:
        """Brings the time limit so near that the checkpoint signal is due."""
        self._slurm.run("scontrol", "update", f"JobId={self._job}", "EndTime=now+280")
        self._let_program_clean_up("SIGTERM", "SIGUSR1")
        if self._recipe.has_record and not self._cell.mistake:
            self._expect_end("FAILED", 143)
        else:
            self._expect_end("COMPLETED", 0)
        for name in "SIGTERM", "SIGUSR1":
            self._expect(name, int(name == self._recipe.warning))
        self._expect("cleaned", 1)
        if self._recipe.name == "workers" and self._journal.writers("lost-worker"):
            self._result.faults.append("the checkpoint signal killed a worker")

    def _break(self) -> None:
        (holder,) = self._client.holders(self._recipe.lock)
        command = ["lockd", "break", self._recipe.lock, "--token", str(holder.token), "--reason", "a test", "--yes"]
        command.append(f"--timeout={PATIENCE_S:g}")
        with (self._folder / "break.out").open("w") as log:
            done = subprocess.run(command, env=self._environment, stdout=log, stderr=log, timeout=PATIENCE_S)
        assert done.returncode == 0, f"lockd break exited with {done.returncode}"
        self._expect_end("FAILED", 1 if self._recipe.name == "snakemake" else LOST)
        self._expect("SIGTERM", 0 if self._recipe.has_launcher else 1)

    def _pause(self) -> None:
        """Suspends the job for much less than the TTL, which must do it no harm."""
        self._slurm.run("scontrol", "suspend", self._job)
        sleep_in_real_time(PAUSE_S)
        self._slurm.run("scontrol", "resume", self._job)
        self._finish()

    def _suspend(self) -> None:
        """Suspends the job until the next holder has its lock."""
        self._slurm.run("scontrol", "suspend", self._job)
        assert self._granted.wait(PATIENCE_S), "the lock of the suspended job did not expire"
        sleep_in_real_time(CLEAN_UP_S)
        assert not self._journal.after_next_holder(), "overlap: the program works while its job is suspended"
        self._slurm.run("scontrol", "resume", self._job)
        # The lock of a rule can expire before that of the workflow, and the exit code is then Snakemake's.
        self._expect_end("FAILED", *((LOST, 1) if self._recipe.name == "snakemake" else (LOST,)))
        self._expect("SIGTERM", 0, 1)

    # ---- steps

    def _submit(self) -> str:
        """Submits the script. Slurm must accept the whole of an array, but only its first job is run."""
        sbatch = ["sbatch", f"--chdir={self._folder}", "--output=job.out", "--open-mode=append"]
        script = str(self._folder / "job.sh")
        if "#SBATCH --array" in self._cell.script:
            self._slurm.run(*sbatch, "--test-only", script)
            sbatch.append("--array=1")
        return self._slurm.run(*sbatch, "--parsable", script, environment=self._environment)

    @contextlib.contextmanager
    def _next_holder(self) -> Iterator[None]:
        """Queues for the job's lock, and holds it from its grant until the end of the block."""
        is_over = threading.Event()

        def hold() -> None:
            with self._client.lock(self._recipe.lock, ttl=PATIENCE_S):
                self._journal.note_next_holder("granted")
                self._granted.set()
                is_over.wait()

        threading.Thread(target=hold, daemon=True).start()
        try:
            self._wait(lambda: self._granted.is_set() or self._client.get(self._recipe.lock).waiters_count)
            yield
        finally:
            is_over.set()

    def _let_program_clean_up(self, *signals: str) -> None:
        def is_signalled_or_dead() -> bool:
            signalled = {writer for name in signals for writer in self._journal.writers(name)}
            return len(signalled) == self._recipe.tasks or not self._journal.is_work_alive()

        self._wait(is_signalled_or_dead)
        sleep_in_real_time(CLEAN_UP_S)
        self._tell_program("cleaned")

    def _run_again(self) -> None:
        """Lets the requeued job start again, and finish."""
        self._tell_program("finish")
        self._slurm.run("scontrol", "release", self._job)
        self._slurm.run("scontrol", "update", f"JobId={self._job}", "StartTime=now")
        self._wait(lambda: self._slurm.job(self._job)["JobState"] != "PENDING", every_s=1)
        self._expect_end("COMPLETED", 0)
        assert len(self._journal.writers("finished")) == self._recipe.tasks, "the requeued job did not do the work"
        self._check_record(attempts=2)

    def _tell_program(self, what: str) -> None:
        (self._folder / what).touch()

    def _log(self) -> str:
        """Returns the output of the job and of `lockd break`."""
        return "".join(file.read_text() for file in sorted(self._folder.glob("*.out")))

    @staticmethod
    def _wait(condition: Callable[[], object], every_s: float = 0.25) -> None:
        eventually(condition, PATIENCE_S, every_s=every_s)

    # ---- checks

    def _expect(self, event: str, *counts: int) -> None:
        """Checks that each of the job's programs has noted an event one of these numbers of times."""
        for program in self._journal.writers("started"):
            if (count := self._journal.writers(event).count(program)) not in counts:
                verb = "got" if event.startswith("SIG") else "noted"
                self._result.faults.append(f"the program {verb} {event} {count} times instead of {counts[0]}")

    def _expect_end(self, state: str, *codes: int) -> None:
        def has_ended() -> bool:
            return self._slurm.job(self._job)["JobState"] not in (*RUNNING, "SUSPENDED", "COMPLETING")

        self._wait(has_ended, every_s=1)
        job = self._slurm.job(self._job)
        if job["JobState"] != state or (codes and job["ExitCode"] not in [f"{code}:0" for code in codes]):
            self._result.faults.append(f"the job is {job['JobState']} with {job['ExitCode']}, not {state} with {codes}")

    def _expect_clean_up(self, state: str, sigterms: tuple[int, ...] = (1,)) -> None:
        self._let_program_clean_up("SIGTERM")
        self._expect_end(state)
        self._expect("SIGTERM", *sigterms)
        self._expect("cleaned", 1)

    def _check_overlap(self) -> None:
        assert self._granted.wait(PATIENCE_S), "the next holder did not get the lock"
        try:
            eventually(lambda: not self._journal.is_work_alive(), SURVIVAL_S, every_s=0.25)
        except AssertionError:
            self._result.faults.append("overlap: the program has outlived its job and its lock")
        if not (entries := self._journal.after_next_holder()):
            return
        seconds = entries[-1].at - entries[0].at
        overlap = f"overlap of {seconds:.1f} s"
        is_resumption = self._cell.event == "suspend" and seconds < RESUMPTION_S
        if MAY_OVERLAP.search(self._log()):
            self._result.excused = f"{overlap}, of which lockd warned"
        elif is_resumption and re.search(r"lockd: .*(was lost|expired)", self._log()):
            self._result.excused = f"{overlap} on resumption, after which lockd reported the loss"
        else:
            self._result.faults.append(f"{overlap} with the next holder")

    def _check_record(self, attempts: int) -> None:
        """Checks that the work counts as done, and that the job has used its result, only if it has finished."""
        if not self._recipe.has_record:
            return
        is_finished = bool(self._journal.writers("finished"))
        record = self._client.run_record(self._recipe.lock, self._key)
        assert record is not None, "there is no run record"
        if record.succeeded != is_finished:
            self._result.faults.append(f"the work is {'recorded as done' if record.succeeded else 'not recorded'}")
        if record.attempts != attempts:
            self._result.faults.append(f"the record has {record.attempts} attempts instead of {attempts}")
        if "align " in self._cell.script and (self._folder / "aligned").exists() != is_finished:
            self._result.faults.append("align must run if the index is finished, and only then")
        if self._recipe.name == "snakemake" and any(self._folder.glob("*.done")) != is_finished:
            self._result.faults.append("the rule's output must exist if the index is finished, and only then")

    def _check_that_later_job_skips_the_work(self) -> None:
        for output in [*self._folder.glob("*.done"), *self._folder.glob("aligned")]:
            output.unlink()
        self._job = self._submit()
        self._wait(lambda: self._slurm.job(self._job)["JobState"] != "PENDING", every_s=1)
        self._expect_end("COMPLETED", 0)
        assert len(self._journal.writers("started")) == 1, "a later job repeated the work"
        self._check_record(attempts=1)
