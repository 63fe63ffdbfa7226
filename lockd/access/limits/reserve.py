"""Decides which lock requests a nearly full node still accepts, judging by its applied state."""

from lockd.machine import attempts, blocking
from lockd.machine.commands import Acquire, Agent
from lockd.machine.state import State


def may_use_reserve(state: State, command: Acquire, *, is_full: bool, is_new_stream: bool = False) -> bool:
    """Returns whether a valid request that may wait is accepted on a connection in the reserve.

    `is_full` means that only the spare connections are left. A new stream then gets no lock, since it would stay open.
    """
    key = command.request.key
    if waiter := state.waiters.get(key):
        return waiter.is_offered or not is_full
    # Others may be waiting for a holder, and its request may re-enter a lock, pass waiters or reveal a deadlock.
    if key in state.records or (command.session and state.on_lease(command.session).holds):
        return True
    if is_full and is_new_stream:
        return False
    if command.global_agent and state.of_agent(Agent(key.caller, 0, command.agent)).holds:
        return True
    if command.once and attempts.dismissal(state, command):
        return True
    wants = attempts.overlapping_wants(command) if command.once and command.overlaps else command.wants
    return not blocking.is_blocked(state.locks, wants, command.slots)
