"""Lists the recipes of docs/jobs/batch.md, what can happen to a job, and the cells that combine them with a mode."""

import re
from dataclasses import dataclass

from tests.suites.slurm.scheduler import HOST, MODES
from tests.support.examples import blocks

PAGE = "jobs/batch.md"


@dataclass(frozen=True)
class Recipe:
    """Describes one job script of the page, which is the only one that contains `marker`.

    The next holder waits for `lock`. No two recipes use the same lock, so they can share a lockd cluster.
    """

    name: str
    marker: str
    lock: str
    has_record: bool = False
    tasks: int = 1
    has_launcher: bool = False
    """Whether `lockd run` starts the program through srun, and so cannot signal it."""

    @property
    def script(self) -> str:
        (script,) = [each for each in blocks(PAGE, "", "bash") if self.marker in each]
        return script

    @property
    def warning(self) -> str:
        """The name of the signal that the script requests before its time limit, if any."""
        found = re.search(r"#SBATCH --signal=(?:B:)?(\w+)", self.script)
        return f"SIG{found[1]}" if found else ""


RECIPES = {
    recipe.name: recipe
    for recipe in (
        Recipe("index", "index/GRCh38", "index/GRCh38", has_record=True),
        Recipe("licence", "licence/solver", "db/reference"),
        Recipe("gpu", "gpu/", f"gpu/{HOST}"),
        Recipe("tasks", "model/7", "model/7", tasks=2, has_launcher=True),
        Recipe("workers", "model/8", "model/8"),
        Recipe("resumable", "model/9", "model/9", has_record=True),
        Recipe("snakemake", "snakemake", "index/GRCm39", has_record=True),
    )
}

QUICK_EVENTS = ("finish", "cancel", "requeue", "break", "pause")
SLOW_EVENTS = ("suspend", "timeout", "warning")
"""These wait for a lease to expire, or for Slurm to check its time limits, which it does twice a minute."""


@dataclass(frozen=True)
class Mistake:
    """A change to a recipe that the page warns of. The cell passes only if it has a fault that contains `fault`."""

    name: str
    old: str
    new: str
    fault: str


@dataclass(frozen=True)
class Cell:
    """One job, and what happens to it while its program runs."""

    mode: str
    recipe: Recipe
    event: str
    mistake: Mistake | None = None

    def __str__(self) -> str:
        return "/".join([self.mode, self.recipe.name, self.event, *([self.mistake.name] if self.mistake else [])])

    @property
    def script(self) -> str:
        script = self.recipe.script
        if self.mistake is None:
            return script
        assert self.mistake.old in script
        return script.replace(self.mistake.old, self.mistake.new)


def matrix() -> list[Cell]:
    """Returns every recipe, as it is printed, with every event under every mode. The slow events come first."""
    return [
        Cell(mode, recipe, event)
        for event in (*SLOW_EVENTS, *QUICK_EVENTS)
        for mode in MODES
        for recipe in RECIPES.values()
        if event != "warning" or recipe.warning
    ]


def mistakes() -> list[Cell]:
    """Returns cells that confirm the page's warnings, and show that the suite notices each kind of fault."""
    none, twice = "got SIGTERM 0 times", "got SIGTERM 2 times"
    no_exec = Mistake("no-exec", "exec lockd", "lockd", none)
    no_trap = Mistake("no-trap", "trap 'kill $!; wait $!; exit 143' TERM\n", "", none)
    daemon = Mistake("daemon", "-- train", "-- sh -c '(setsid train &); tail -f /dev/null'", "overlap")
    rows = [
        ("cgroup", "gpu", "cancel", no_exec),
        ("pgid", "gpu", "cancel", no_exec),
        ("cgroup", "index", "cancel", no_trap),
        ("linuxproc", "workers", "cancel", Mistake("every-sigterm", "--single-sigterm", "", twice)),
        ("cgroup", "workers", "warning", Mistake("forward-to-all", "--forward-to command", "", "killed a worker")),
        ("cgroup", "resumable", "warning", Mistake("trust", "--wait", "--trust-exit-code --wait", "recorded as done")),
        ("pgid", "resumable", "break", daemon),
    ]
    return [Cell(mode, RECIPES[recipe], event, mistake) for mode, recipe, event, mistake in rows]
