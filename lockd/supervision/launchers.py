"""Names the programs that start work elsewhere, such as on other hosts, where no signal from this host reaches it."""

WAITING_FORMS = {
    "sbatch": "`sbatch --wait`",
    "qsub": "`qsub -W block=true` (PBS) or `qsub -sync y` (Grid Engine)",
    "bsub": "`bsub -K`",
}
SUBMITTERS = tuple(WAITING_FORMS)
"""The submit commands of Slurm, PBS, Grid Engine or LSF. Unless they are told to wait, they exit before it has run."""
PARALLEL = ("srun", "mpirun", "mpiexec", "orterun", "prterun", "prun", "oshrun", "mpirun_rsh", "aprun", "jsrun")
"""The launchers of parallel jobs. If they are told to stop, they end their tasks before they exit."""
_REMOTE = ("ssh", "pdsh", "clush", "qrsh", "lsrun", "blaunch", "pbsdsh")
_CONTAINERS = ("docker", "docker-compose", "podman", "nerdctl", "kubectl", "oc", "systemd-run")

LAUNCHERS = (*SUBMITTERS, *PARALLEL, *_REMOTE, *_CONTAINERS)


def launcher_named(program: str) -> str | None:
    """Returns the launcher with this file name, or None. MPI's launchers have variants such as `mpiexec.hydra`."""
    name = program.partition(".")[0] if program.startswith("mpi") else program
    return name if name in LAUNCHERS else None
