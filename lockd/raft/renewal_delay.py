"""Decides how long a node may hold back a renewal, so that many renewals share one log entry.

An entry costs a round trip and a synced write on every node, which is several times the cost of the renewal in it. A
client that renews on a schedule does not wait for the answer, so a short delay costs it nothing.

The delay cannot make a lease end early. To the rest of the system it is a slow network: the renewal is answered only
after its entry has been applied, that entry is stamped after the request arrived, and the client counts the lease from
when it sent the request. So the proof in machine/apply.py holds unchanged.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from lockd.machine.commands import Command, KeepAlive, Renew
from lockd.machine.state import State
from lockd.machine.tables import Lease

LEFT_MIN, LEFT_MAX = 0.5, 0.8
"""A renewal is delayed only if the fraction of the TTL that is left lies between these values.

Clients renew when two thirds are left. A later renewal is overdue. An earlier one usually comes from a program that
renews after each step of its work, and waits for the answer.
"""

TTL_SHARE, TIMEOUT_SHARE = 0.01, 0.2
"""The delay is at most these fractions of the lease's TTL and of the call's timeout."""


@dataclass(frozen=True, slots=True)
class RenewalDelay:
    """Contains the limits on delaying renewals."""

    max_s: float = 0.25
    """The longest delay. With 0, no renewal is delayed."""
    count_max: int = 128
    """The delay ends when this many renewals are waiting on a node."""

    def seconds(self, commands: Sequence[Command], timeout_s: float | None, state: State) -> float:
        """Returns how long these commands may be held back, which is 0 unless all of them are routine renewals."""
        delay_s = self.max_s if timeout_s is None else min(self.max_s, TIMEOUT_SHARE * timeout_s)
        for command in commands:
            lease = _renewed_lease(command, state)
            if lease is None or not LEFT_MIN * lease.ttl_ms <= state.remaining_ms(lease.id) <= LEFT_MAX * lease.ttl_ms:
                return 0.0
            delay_s = min(delay_s, TTL_SHARE * lease.ttl_ms / 1000)
        return delay_s


def _renewed_lease(command: Command, state: State) -> Lease | None:
    """Returns the lease that a command renews with an unchanged TTL, or None if it does anything else."""
    if type(command) is KeepAlive:
        return state.session(command.session, command.caller)
    if type(command) is Renew and (hold := state.holds.get(command.token)) and not hold.session:
        lease = state.leases.get(hold.lease)
        return lease if lease and lease.ttl_ms == command.ttl_ms else None
    return None
