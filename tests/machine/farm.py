"""Drives a state machine with long queues, for which the checks of driver.Machine after each entry are too slow."""

import sys

from lockd.machine import commands as c
from lockd.machine.apply import apply
from lockd.machine.outcomes import Applied, Granted
from tests.machine.driver import Machine, lock
from tests.machine.expiry import more_is_due


class Farm(Machine):
    """A farm is a machine that does not check itself, and that can count the work of an entry."""

    def apply(self, entry: c.Entry, append_term: int) -> Applied:
        applied = apply(self.state, entry, append_term)
        self.events += applied.events
        for answer in applied.answers:
            self.answers[answer.call].append(answer.outcome)
        return applied

    def submit(self, *wanted, **how) -> c.Acquire:
        """Sends a request that may be granted, queued or refused."""
        request = lock(*wanted, **{"wait_ms": -1, **how})
        self.entry(request)
        return request

    def token_of(self, request: c.Acquire) -> int:
        outcome = self.last_answer(request)
        assert isinstance(outcome, Granted), outcome
        return outcome.token

    def settle(self) -> None:
        """Appends empty entries, as a leader does, until no work is left."""
        while more_is_due(self.state):
            self.entry()

    def lines(self, *commands: c.Command, at: int | None = None) -> list[int]:
        """Applies an entry and those that continue it, and returns how many lines of Python each one ran."""
        counts = [0]

        def trace(*_):
            counts[-1] += 1
            return trace

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            self.entry(*commands, at=at)
            while more_is_due(self.state):
                counts.append(0)
                self.entry()
        finally:
            sys.settrace(before)
        return counts
