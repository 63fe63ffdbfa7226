"""Turns a trial into a random walk through an operator's tasks, in which each task meets what earlier ones have left.

The walk steers towards pairs of tasks that have not followed each other yet. It interrupts a task between its steps,
and checks after each one that the cluster tolerates as many failures as it claims, and that fencing tokens still rise.
tests/suites/simulation/sequences.py does the same in simulated time.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random

from lockd_client.fence.file import FileFence
from tests.cli.command import run
from tests.compatibility.released import as_released
from tests.suites.faults.control import Operator, nodes
from tests.support.eventually import TIMEOUT_S

TASKS = ("add", "remove", "lose-disk", "lose-host", "move", "restart-all", "back-up", "restore", "replace-secret")
"""The faults that leave something behind for later ones."""

OTHER_FAULTS = 0.15
"""Once every fault has occurred, this share of the steps are faults that are not tasks."""

INTERRUPTIONS = 0.6
FENCED = "fenced"


class Walk:
    """Chooses, interrupts and checks the tasks of one trial. `previous` has the code of the release to roll back to."""

    def __init__(self, operator: Operator, faults: Sequence[str], previous: Path, rng: Random) -> None:
        self._operator, self._previous, self._rng = operator, previous, rng
        self._tasks = [name for name in faults if name in TASKS]
        self._fence = FileFence(operator.cluster.folder / FENCED)
        self._last = ""
        self._pairs: Counter[tuple[str, str]] = Counter()
        self._notes: list[str] = []

    def choose(self, possible: Sequence[str]) -> str:
        """Returns the next fault. It prefers a task that has rarely followed the last one, or has rarely come first."""
        tasks, others = [name for name in possible if name in TASKS], [name for name in possible if name not in TASKS]
        if others and (not tasks or self._rng.random() < OTHER_FAULTS):
            return self._rng.choice(others)

        def familiarity(task: str) -> tuple[bool, int, float]:
            successors = sum((task, after) in self._pairs for after in self._tasks)
            return (self._last, task) in self._pairs, successors, self._rng.random()

        return min(tasks, key=familiarity)

    def do(self, name: str, inject: Callable[[Operator], str]) -> str:
        """Injects a fault, and describes what it affected. A task is followed by the walk's checks."""
        self._notes = [inject(self._operator), *self._notes]
        if name in TASKS:
            self._pairs[self._last, name] += 1
            self._last = name
            self._use_up_tolerance()
        notes, self._notes = self._notes, []
        return "; ".join(notes)

    def report(self) -> str:
        missing = [f"{one}>{two}" for one in self._tasks for two in self._tasks if (one, two) not in self._pairs]
        seen = f"{len(self._tasks) ** 2 - len(missing)} of {len(self._tasks) ** 2} ordered pairs of tasks occurred"
        return f"{seen}; missing: {', '.join(missing)}" if 0 < len(missing) <= len(self._tasks) else seen

    # -- between the steps of a task

    def interrupt(self) -> None:
        """Does nothing, or one of the things that may happen while an operator is busy with a task."""
        operator = self._operator
        running = [id for id, node in operator.cluster.nodes.items() if node.is_running]
        statuses = [operator.status(id) for id in running]  # A node that is still starting cannot stop cleanly.
        if self._rng.random() >= INTERRUPTIONS:
            return
        kinds = [self._restart_one, self._restart_all, self._transfer, self._delete_snapshots]
        joined = [status.node_id for status in statuses if status.role != "joining"]
        if operator.holds_version and joined and self._rng.random() < 0.3:
            self._notes.append(self._roll_back(self._rng.choice(joined)))
        else:
            self._notes.append(self._rng.choice(kinds)(running))

    def _restart(self, id: int, under: Sequence[str] = ()) -> None:
        assert self._operator.cluster.stop(id) == [0]
        self._operator.start(id, under)
        self._operator.status(id)

    def _restart_one(self, running: list[int]) -> str:
        id = self._rng.choice(running)
        self._restart(id)
        return f"restarted {nodes([id])} meanwhile"

    def _restart_all(self, running: list[int]) -> str:
        for id in running:
            self._restart(id)
        return f"restarted {nodes(running)} meanwhile"

    def _roll_back(self, id: int) -> str:
        self._restart(id, as_released(self._previous))
        self._operator.wait_a_while()
        self._restart(id)
        return f"rolled back {nodes([id])} meanwhile"

    def _transfer(self, _running: list[int]) -> str:
        """Asks for a transfer, which fails if the task has left no leader or no other voter that is up to date."""
        asked = run(None, "transfer", "--timeout", "5", "--cluster", str(self._operator.cluster.file))
        return f"{'transferred' if asked.exit_code == 0 else 'failed to transfer'} leadership meanwhile"

    def _delete_snapshots(self, running: list[int]) -> str:
        for id in running:
            for file in (self._operator.nodes[id].data / "snapshots").glob("made-*[0-9]"):
                file.unlink(missing_ok=True)
        return "deleted all snapshots meanwhile"

    # -- after a task

    def _use_up_tolerance(self) -> None:
        """Kills as many voters as the cluster claims to tolerate, and writes through the fence with a new lock."""
        operator, cluster = self._operator, self._operator.cluster
        operator.check_health()
        tolerated = operator.diagnosis()["tolerated_failures"]
        assert tolerated == (len(cluster.nodes) - 1) // 2, f"{nodes(cluster.nodes)} tolerate {tolerated} failures"
        members = operator.status(cluster.wait_for_leader()).members
        killed = self._rng.sample([member.node_id for member in members if member.part == "votes"], tolerated)
        cluster.kill(*killed)
        with (
            cluster.client(timeout=TIMEOUT_S) as client,
            client.lock(FENCED) as lock,
            self._fence.write(lock.token) as path,
        ):
            path.write_text(str(lock.token))
        cluster.start(*killed)
        self._notes.append(f"wrote without {nodes(killed)}")
