"""Lists the cells of the matrix, each of which pairs a holder with a failure."""

import math
import os
import random
from typing import NamedTuple

from tests.suites.holder_failures.holders import HOLDERS, Holder

SIGNALS = ("TERM", "INT", "HUP", "QUIT", "XCPU")
QUICK_S, SLOW_S = 0.2, 3.0
"""The work tidies up for one of these times. The first ends before most grace periods, and the second after them."""


class Cell(NamedTuple):
    """One holder and one failure, with the way in which the work reacts to signals.

    A failure is an action and, after a colon, its target:

        none                    The work finishes, which must be recorded.
        kill:ROLE               A supervising process gets SIGKILL.
        kill:witness            The innermost witness gets SIGKILL, and then the command's group gets SIGTERM.
        crash                   The command gets SIGKILL, and leaves work behind that would never finish.
        time-limit              The work outlasts --time-limit.
        hidepid                 /proc hides the work, whose parents then die. It finishes later. This needs root.
        stop:ROLE               It gets SIGSTOP, and the cluster falls silent, so that the others must end the work.
        silence                 A proxy drops all traffic between the holder and the cluster.
        blocked-output          The same happens while the holder's stdout and stderr are a full pipe.
        break:LOCK, unlock:LOCK Someone else runs that command.
        SIGNAL:ROLE             A stopping signal goes to one supervising process,
        SIGNAL:group            to the command's process group, as from a terminal,
        SIGNAL:all              or to every process, as from systemd or a batch scheduler.
    """

    holder: str
    failure: str
    tidy_s: float = QUICK_S
    has_own_group: bool = False

    def __str__(self) -> str:
        reaction = "ignores signals" if math.isinf(self.tidy_s) else f"tidies up for {self.tidy_s:g} s"
        return f"{self.holder} {self.failure} (work {reaction}{', in its own group' if self.has_own_group else ''})"


def failures(holder: type[Holder]) -> list[str]:
    recipients = [*(role for role in holder.roles if "watchdog" not in role), "group", "all"]
    return [
        "none",
        *(f"{action}:{role}" for action in ("kill", "stop") for role in holder.roles),
        "kill:witness",
        *(["crash"] if holder.has_running_command else []),
        *(["time-limit"] if holder.has_time_limit else []),
        *(["hidepid"] if os.geteuid() == 0 else []),
        "silence",
        "blocked-output",
        *(f"{action}:{lock}" for action in ("break", "unlock") for lock in holder.lock_roles),
        *(f"{name}:{recipient}" for name in SIGNALS for recipient in recipients),
    ]


def matrix(seed: int) -> list[Cell]:
    """Returns all cells in a random order. The seed also chooses how the work behaves in each."""
    choice = random.Random(seed)
    cells = []
    for name, holder in HOLDERS.items():
        for failure in failures(holder):
            if failure.startswith(SIGNALS):  # Work that ignores the signal, or never gets it, would simply go on.
                cells.append(Cell(name, failure, choice.choice([QUICK_S, SLOW_S])))
            else:
                cells.append(Cell(name, failure, choice.choice([QUICK_S, SLOW_S, math.inf]), choice.random() < 0.5))
    choice.shuffle(cells)
    return cells
