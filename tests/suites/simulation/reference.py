"""Checks every log entry against the naive model of the state machine, for seeds that use slots and trees."""

from contextlib import AbstractContextManager
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import constants, transaction
from lockd.machine.outcomes import Applied
from lockd.machine.state import State
from tests.machine.comparison import without_cycle
from tests.machine.model import Model
from tests.machine.model_state import Limits

LIMITS = Limits(
    leases=constants.LEASES_PER_ENTRY,
    names=constants.NAMES_PER_ENTRY,
    waiters=constants.WAITERS_PER_ENTRY,
    removals=1,
    records=constants.RECORDS_PER_ENTRY,
    holders_shown=constants.HOLDERS_REPORTED_MAX,
    names_per_page=constants.NAMES_PER_PAGE,
    mark_ranges=constants.MARK_RANGES_MAX,
    quotas=constants.QUOTAS_MAX,
    runs=constants.RUNS_PER_ENTRY,
    taken=constants.TAKEN_TOKENS_MAX,
    cleared=constants.CLEARED_PER_ENTRY,
    swept=constants.SWEPT_PER_ENTRY,
    searched=constants.LOCKS_PER_SEARCH,
)


def tiny_limits(seed: int) -> AbstractContextManager[object]:
    """Lowers the limits of an entry so far that even a simulation's short queues take several entries."""
    return patch.multiple(transaction, STEPS_PER_ENTRY=(1, 1, 2, 4)[seed % 4], REMOVALS_PER_ENTRY=LIMITS.removals)


class Reference:
    """Applies the committed entries to the model, which must give the same answers, events, notices and jobs."""

    def __init__(self) -> None:
        self._model = Model(LIMITS)

    def problem(self, term: int, entry: c.Entry, applied: Applied, state: State) -> str:
        """Returns a description of the first difference, or an empty string. The model has no members."""
        ignored = set()
        if isinstance(entry, c.Batch):
            ignored = {command.call for command in entry.commands if isinstance(command, c.ChangeMember)}
            entry = replace(entry, commands=tuple(each for each in entry.commands if each.call not in ignored))
        answers = [without_cycle(answer) for answer in applied.answers if answer.call not in ignored]
        expected = self._model.apply(entry, term, tuple(answers) if state.scalars.has_backlog else None)
        for found, wanted in (
            (answers, list(map(without_cycle, expected.answers))),
            (applied.events, expected.events),
            (applied.notices, expected.notices),
            (sorted(state.jobs.items()), sorted(self._model.jobs.items())),
        ):
            for one, other in zip([*found, None], [*wanted, None], strict=False):
                if one != other:
                    return f"the model has {_short(other)} instead of {_short(one)}"
        return ""


def _short(result: object) -> str:
    return repr(getattr(result, "outcome", result))
