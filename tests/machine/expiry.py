"""Tells tests whether the state machine has expiry work left over."""

from lockd.machine.state import State


def more_is_due(state: State) -> bool:
    """Returns whether another entry would expire more, even without advancing the clock."""
    deadline = state.next_deadline_ms()
    return deadline is not None and deadline < state.scalars.clock_ms
