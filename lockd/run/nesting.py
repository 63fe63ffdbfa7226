"""Lets nested `lockd run` commands act as one agent, so that the cluster detects deadlocks among them.

The cluster assumes that an agent releases nothing while it waits. That is true for a chain of nested runs, because each
waits for the one inside it. It is not true for runs that work in parallel below one parent, as with `make -j`. So a run
lends its agent to only one nested run at a time, and the others become agents of their own.

A nested run borrows the agent by creating a marker file, whose path the parent puts in the environment. It removes the
file once it holds nothing. If it is killed, its hold remains until the lease ends, and so the file remains too.
"""

import contextlib
import json
import os
from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from lockd_client import Holder

VARIABLE = "LOCKD_PARENT_RUN"


class Nesting:
    """The position of one `lockd run` among the runs around it.

    An `independent` run ignores the runs around it. A run that `may_keep_hold` after it exits never borrows an agent.
    """

    def __init__(self, *, independent: bool, may_keep_hold: bool) -> None:
        from lockd_client._holds.deadlocks import enclosing_runs

        unique = os.urandom(8).hex()
        marker, self._outer_holds = ("", []) if independent else enclosing_runs()
        folder = os.environ.get("TMPDIR") or "/tmp"  # noqa: S108  # The file has a random name and must be new.
        self._own_marker = os.path.abspath(os.path.join(folder, f"lockd-run-{unique}"))
        self._borrowed = marker if marker and not may_keep_hold and _create(marker) else ""
        # The client's explain() recognises the prefix, and then looks for waiters of any owner.
        self.agent = self._outer_holds[-1][0] if self._borrowed else f"run/{unique}"
        self.holds_nothing = False
        """The caller sets this once the cluster has confirmed that the lock was refused or released."""

    @property
    def has_other_agents_around(self) -> bool:
        """Whether an enclosing run is another agent, so that the cluster cannot tell that it waits for this run."""
        return any(agent != self.agent for agent, _ in self._outer_holds)

    def outer_holders(self, holders: Iterable[Holder]) -> list[Holder]:
        """Returns those of the holders that are enclosing runs."""
        return [holder for holder in holders if (holder.agent, holder.token) in self._outer_holds]

    def environment(self, token: int, *, waits_for_background: bool) -> dict[str, str]:
        """Returns the variable for the command. It is empty if the lock may be released before a nested run ends."""
        holds = [*self._outer_holds, (self.agent, token)]
        value = {"session": os.getsid(0), "marker": self._own_marker, "holds": holds}
        return {VARIABLE: json.dumps(value) if waits_for_background else ""}

    def close(self) -> None:
        """Removes this run's marker. Returns a borrowed agent, unless this run or a nested one may have left a hold."""
        nested_run_left_hold = _remove(self._own_marker)
        if self._borrowed and self.holds_nothing and not nested_run_left_hold:
            _remove(self._borrowed)


def _create(path: str) -> bool:
    """Creates an empty file. Returns false if it exists or cannot be created."""
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
    except OSError:
        return False
    return True


def _remove(path: str) -> bool:
    """Removes a file if possible, and returns whether it existed."""
    existed = os.path.lexists(path)
    with contextlib.suppress(OSError):
        os.unlink(path)
    return existed
