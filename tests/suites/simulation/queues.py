"""Checks the lock queues against a simpler implementation: no waiter is overtaken, and none waits needlessly."""

from lockd.machine.commands import Key, Mode, Want
from lockd.machine.outcomes import Applied, EventKind
from lockd.machine.state import State
from lockd.machine.tables import NodeKey, Waiter

Taken = list[tuple[str, Mode]]


class Queues:
    """Checks the state after every entry, and remembers who waited before that entry."""

    def __init__(self) -> None:
        self._before: dict[Key, Waiter] = {}

    def problem(self, applied: Applied, state: State) -> str:
        """Returns a description of what is wrong, or an empty string."""
        before, self._before = self._before, dict(state.waiters)
        return self._passed(before, applied, state) or ("" if state.scalars.has_backlog else self._kept_waiting(state))

    def _passed(self, before: dict[Key, Waiter], applied: Applied, state: State) -> str:
        """Finds a grant that passed an incompatible waiter who came first and still waits."""
        for event in applied.events:
            hold = state.holds.get(event.token)
            if event.kind is not EventKind.GRANTED or hold is None:
                continue
            place = before[hold.key].arrival if hold.key in before else None
            for waiter in before.values():
                came_first = place is None or waiter.arrival < place
                if came_first and waiter.key in state.waiters and not compatible(hold.wants, _places(waiter)):
                    return f"token {hold.token} was granted past waiter {waiter.arrival}"
        return ""

    def _kept_waiting(self, state: State) -> str:
        taken: Taken = [(name, mode) for hold in state.holds.values() for name, mode in hold.wants]
        taken += [(delay.name, delay.mode) for delay in state.delays.values()]
        for waiter in sorted(state.waiters.values(), key=lambda waiter: waiter.arrival):
            is_alive = not (waiter.session and state.has_lapsed(waiter.session))
            if waiter.ends_with_call:
                is_alive &= not state.nodes[NodeKey(*waiter.call[:2])].ending
            if is_alive and not waiter.is_offered and compatible(waiter.wants, taken):
                return f"waiter {waiter.arrival} could be granted and waits"
            taken += _places(waiter)
        return ""


def compatible(wants: tuple[Want, ...], taken: Taken) -> bool:
    return not any(want.name == name and Mode.EXCLUSIVE in (want.mode, mode) for want in wants for name, mode in taken)


def _places(waiter: Waiter) -> Taken:
    return [(name, mode) for name, mode in waiter.wants]
