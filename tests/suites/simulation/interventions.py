"""Checks from the events alone that cancellations and pauses hold, and that only an admin undoes a cancellation."""

from contextlib import AbstractContextManager
from unittest.mock import patch

from lockd.machine.commands import CallId, ForgetRun
from lockd.machine.outcomes import Applied, EventKind
from lockd.machine.state import State
from lockd.machine.tables import Hold
from lockd.server.services import runs
from lockd.server.services.translate import RequestContext
from lockd_client.proto import lockd_pb2 as pb

LASTING, BRIEF = "d/1", "a"
"""The run records of the first lock outlast the simulation. Those of the second expire, and are forgotten."""
ADMIN = "admin"
"""The owner label of the only caller who forgets runs as an admin."""
BY_HAND = "manual"
"""The end of the key of a run that ignores a pause."""


def one_admin() -> AbstractContextManager[object]:
    """Takes the admin role for ForgetRun from the caller's label, because simulated nodes have no authentication."""
    forget_run = runs.forget_run

    def by_label(message: pb.ForgetRunRequest, call: CallId, context: RequestContext, *, by_admin: bool) -> ForgetRun:
        return forget_run(message, call, context, by_admin=by_admin and message.owner == ADMIN)

    return patch.object(runs, "forget_run", by_label)


class Interventions:
    """Knows which runs of the lasting lock are cancelled, and until when each job is paused."""

    def __init__(self) -> None:
        self._cancelled: set[tuple[str, str]] = set()
        self._paused_until: dict[str, int] = {}

    def problem(self, applied: Applied, state: State) -> str:
        """Follows an entry's events. Describes a grant that an admin had ruled out, or returns an empty string."""
        ended = {each.event.token: each.row for each in applied.ended if isinstance(each.row, Hold)}
        for event in applied.events:
            name, hold = event.wants[0].name, state.holds.get(event.token) or ended.get(event.token)
            if event.kind is EventKind.CANCELLED and name == LASTING:
                self._cancelled.add((name, event.run_key))
            elif event.kind is EventKind.UNCANCELLED and event.by != ADMIN:
                return f"the cancellation of run {event.run_key} was undone by {event.by!r}, who is no admin"
            elif event.kind in (EventKind.PAUSED, EventKind.RESUMED):
                self._paused_until[name] = event.clock_ms + event.pause_ms
            elif event.kind is EventKind.GRANTED and hold and hold.once:
                if (name, hold.once.key) in self._cancelled:
                    return f"run {hold.once.key} was granted token {event.token} after it was cancelled"
                must_obey = hold.once.period_ms and not (event.replaces or hold.once.key.endswith(BY_HAND))
                if must_obey and event.clock_ms < self._paused_until.get(name, 0):
                    return f"job {name} was granted token {event.token} during its pause"
        return ""
