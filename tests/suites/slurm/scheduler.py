"""Runs a Slurm cluster of one host, with all its files in one folder."""

import contextlib
import os
import re
import secrets
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.suites.slurm.isolation import HAS_FREEZER, mounted_freezer
from tests.support.eventually import eventually

MODES = ("cgroup", "linuxproc", "pgid")
"""The values of ProctrackType, without their prefix."""
HOST = "localhost"
PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
PACKAGES = "slurmctld slurmd slurm-client munge iproute2"
PATIENCE_S = 240.0
"""The limit of every wait. Some take half a minute on an idle machine, and dozens of jobs start at once."""

SETTINGS = """\
ClusterName={mode}
ProctrackType=proctrack/{mode}
SlurmctldHost={host}(127.0.0.1)
SlurmctldPort={port}
SlurmdPort={node_port}
SlurmUser=root
AuthInfo=socket={folder}/munge.socket
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.pid
SlurmdLogFile={folder}/steps.log
MailProg=/bin/true
MpiDefault=none
TaskPlugin=task/none
MessageTimeout=30
SchedulerParameters=batch_sched_delay=0,sched_interval=1
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
NodeName={host} NodeAddr=127.0.0.1 CPUs=256
PartitionName=jobs Nodes=ALL Default=YES State=UP
"""


def missing_programs() -> list[str]:
    return [name for name in ("slurmctld", "slurmd", "sbatch", "munged", "ip") if not shutil.which(name, path=PATH)]


def obstacle(mode: str) -> str:
    """Returns why this machine cannot run Slurm in a mode, or an empty string if it can."""
    if mode == "cgroup" and HAS_FREEZER not in os.environ:
        return "this machine has no writable cgroup v1 freezer, and the suite does not set up cgroup v2"
    return ""


class Slurm:
    """Runs Slurm's commands against one cluster."""

    def __init__(self, folder: Path) -> None:
        self.environment = {"PATH": PATH, "SLURM_CONF": str(folder / "slurm.conf")}

    def run(self, *command: str, environment: Mapping[str, str] | None = None) -> str:
        """Returns the output of a command, which must succeed."""
        variables = self.environment | dict(environment or {})
        # munged hangs up on a client that a busy machine has stalled. With SIGPIPE still ignored, the client retries.
        done = subprocess.run(
            command, env=variables, capture_output=True, text=True, timeout=PATIENCE_S, restore_signals=False
        )
        assert done.returncode == 0, f"{' '.join(command)} exited with {done.returncode}: {done.stderr}"
        return done.stdout.strip()

    def job(self, job: str) -> dict[str, str]:
        """Returns the fields of a job, such as JobState and ExitCode."""
        return dict(re.findall(r"(\w+)=(\S*)", self.run("scontrol", "show", "job", job)))

    def is_ready(self) -> bool:
        sinfo = ["sinfo", "--noheader", "--format=%T"]
        return subprocess.run(sinfo, env=self.environment, capture_output=True, text=True).stdout.strip() == "idle"


@contextlib.contextmanager
def running_slurm(folder: Path, mode: str) -> Iterator[Slurm]:
    """Starts the daemons, and yields without waiting until they are ready. Call it only inside the namespaces."""
    for name in "state", "spool":
        (folder / name).mkdir(parents=True)
    port = 6817 + 2 * MODES.index(mode)
    (folder / "slurm.conf").write_text(
        SETTINGS.format(mode=mode, host=HOST, folder=folder, port=port, node_port=port + 1)
    )
    key = folder / "munge.key"
    key.touch(0o600)
    key.write_bytes(secrets.token_bytes(128))
    slurm = Slurm(folder)
    with contextlib.ExitStack() as stack:

        def start(*command: str) -> None:
            with (folder / f"{command[0]}.log").open("w") as log:
                daemon = subprocess.Popen(
                    command, env=slurm.environment, cwd=folder, stdout=log, stderr=log, start_new_session=True
                )
            stack.enter_context(daemon)
            stack.callback(daemon.kill)

        if mode == "cgroup":
            (folder / "cgroup.conf").write_text(f"CgroupPlugin=cgroup/v1\nCgroupMountpoint={folder}/cgroup\n")
            stack.enter_context(mounted_freezer(folder / "cgroup/freezer"))
        files = (f"--{kind}-file={folder}/munge.{kind}" for kind in ("key", "pid", "seed"))
        start("munged", "--foreground", "--force", f"--socket={folder}/munge.socket", *files)
        eventually((folder / "munge.socket").exists)
        start("slurmctld", "-D")
        start("slurmd", "-D", "-N", HOST)
        yield slurm
