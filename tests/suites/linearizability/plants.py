"""Plants single bugs in real nodes or in the client library, to show that the check finds them.

`python -m tests.suites.linearizability.plants NAME COMMAND...` runs a node's command with a bug. As with the
simulator's mutants, each patch fails if its target is missing.

The bugs that leave a stray hold spare the requests that name their agent. A lock object would otherwise end the run
with a DeadlockError, before the model had checked anything.
"""

import asyncio
import os
import runpy
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import locking, sessions
from lockd.machine.constants import DAY_MS
from lockd.machine.outcomes import Kept, Outcome, Renewed, TimedOut
from lockd.machine.tables import Waiter
from lockd.machine.transaction import Transaction
from lockd.raft.leader_term import LeaderTerm
from lockd.raft.pending_calls import OnResults, PendingCalls, Timeout
from lockd_client._engine.engine import Engine
from tests.suites.simulation.mutants_of_client import a_lease_counts_from_the_answer
from tests.suites.simulation.mutants_of_rules import patch_handler

Patch = AbstractContextManager[Any]


def renewal_is_acknowledged_before_it_is_committed() -> Patch:
    """A node answers a renewal from its own state, and proposes it afterwards."""
    submit_all = PendingCalls.submit_all

    def hasty(
        self: PendingCalls, commands: Sequence[c.Command], timeout: Timeout, reply: OnResults, *rest: str
    ) -> None:
        first = commands[0]
        if len(commands) == 1 and isinstance(first, c.Renew) and first.token in self.state().holds:
            asyncio.get_running_loop().call_soon(reply, [(first.call.number, Renewed(first.ttl_ms))])
            submit_all(self, commands, timeout, lambda _: None, *rest)
        else:
            submit_all(self, commands, timeout, reply, *rest)

    return patch.object(PendingCalls, "submit_all", hasty)


def new_leader_shortens_leases() -> Patch:
    """A new leader advances the cluster's clock by the longest election timeout, however short its election was."""
    begin = LeaderTerm.begin

    def ahead(self: LeaderTerm, clock_ms: int, now: float) -> None:
        begin(self, clock_ms + round(1000 * self.max_step_s), now)

    return patch.object(LeaderTerm, "begin", ahead)


def waiter_is_granted_twice() -> Patch:
    """A waiter that was granted its lock while it reconnected is granted the lock again."""

    def acquire(txn: Transaction, command: c.Acquire) -> Any:
        key = command.request.key
        record = txn.state.records.get(key)
        hold = txn.state.holds.get(record.token) if record and record.outcome == "Granted" else None
        if command.wait_ms and not command.agent and hold and hold.call != command.call:
            command = replace(command, request=command.request._replace(key=key._replace(id=key.id + b"again")))
        return locking.acquire(txn, command)

    return patch_handler(c.Acquire, acquire)  # type: ignore[no-any-return]  # it returns a patch


def waiter_is_granted_after_its_timeout() -> Patch:
    """A waiter whose timeout has been reported stays in the queue."""
    time_out = Transaction.time_out

    def report_only(self: Transaction, waiter: Waiter) -> None:
        if waiter.agent:
            time_out(self, waiter)
        else:
            self.state.put_waiter(replace(waiter, until_ms=self.now + DAY_MS))
            self.answer(waiter.call, TimedOut(self.conflict(())), waiter.key)

    return patch.object(Transaction, "time_out", report_only)


def moved_waiter_loses_its_place() -> Patch:
    """A waiter that comes back through another node goes to the end of the queue."""
    retry_waiting = locking._retry_waiting

    def to_the_end(txn: Transaction, command: c.Acquire) -> Outcome | None:
        state = txn.state
        waiter = state.waiters[command.request.key]
        if command.call.node != waiter.call.node:
            state.drop_waiter(waiter)
            state.set_scalars(last_arrival=state.scalars.last_arrival + 1)
            txn.enqueue(replace(waiter, arrival=state.scalars.last_arrival), needs_search=False)
            txn.dirty.update(dict.fromkeys(waiter.wants))
        return retry_waiting(txn, command)

    return patch.object(locking, "_retry_waiting", to_the_end)


def renewal_keeps_the_old_ttl() -> Patch:
    """A renewal is acknowledged with the TTL that it asks for, but extends the lease by the one that it had."""

    def renew(txn: Transaction, command: c.Renew) -> Outcome:
        hold = txn.state.holds.get(command.token)
        ttl_ms = txn.state.leases[hold.lease].ttl_ms if hold and hold.lease else command.ttl_ms
        outcome = locking.renew(txn, replace(command, ttl_ms=ttl_ms))
        return Renewed(command.ttl_ms) if isinstance(outcome, Renewed) else outcome

    return patch_handler(c.Renew, renew)  # type: ignore[no-any-return]  # it returns a patch


def early_keep_alive_is_ignored() -> Patch:
    """A keep-alive is acknowledged without extending a session that has more than half of its TTL left."""

    def keep_alive(txn: Transaction, command: c.KeepAlive) -> Outcome:
        lease = txn.state.session(command.session, command.caller)
        if lease and txn.state.remaining_ms(lease.id) > lease.ttl_ms / 2:
            return Kept(lease.ttl_ms, lease.taken)
        return sessions.keep_alive(txn, command)

    return patch_handler(c.KeepAlive, keep_alive)  # type: ignore[no-any-return]  # it returns a patch


def client_stops_renewing_after_a_failover() -> Patch:
    """A client that has lost a connection no longer renews the leases that it had."""
    fail_link = Engine._fail_link

    def forgetful(self: Engine, *arguments: Any) -> None:
        for lease in self.leases:
            lease.renews = False
        fail_link(self, *arguments)

    return patch.object(Engine, "_fail_link", forgetful)


def busy_program_renews_alone() -> Patch:
    """The programs that this process starts have no renewal process."""
    return patch.dict(os.environ, LOCKD_RENEWAL_PROCESS="0")


IN_NODES: dict[str, Callable[[], Patch]] = {
    "renewal-before-commit": renewal_is_acknowledged_before_it_is_committed,
    "leader-shortens-leases": new_leader_shortens_leases,
    "granted-twice": waiter_is_granted_twice,
    "granted-after-timeout": waiter_is_granted_after_its_timeout,
    "moved-waiter-loses-place": moved_waiter_loses_its_place,
    "renewal-keeps-ttl": renewal_keeps_the_old_ttl,
    "keep-alive-ignored": early_keep_alive_is_ignored,
}
IN_CLIENT: dict[str, Callable[[], Patch]] = {
    "lease-from-response": a_lease_counts_from_the_answer,
    "no-renewal-after-failover": client_stops_renewing_after_a_failover,
    "no-renewal-process": busy_program_renews_alone,
}


def node_wrapper(name: str) -> list[str]:
    """Returns the command that wraps a node's own, so that the node has this bug."""
    return [sys.executable, "-m", "tests.suites.linearizability.plants", name] if name in IN_NODES else []


def in_this_process(name: str) -> Patch:
    """Returns a context manager in which the client library has this bug."""
    return IN_CLIENT.get(name, nullcontext)()


if __name__ == "__main__":
    _, plant, _python, _option, *sys.argv = sys.argv
    with IN_NODES[plant]():
        runpy.run_module("lockd", run_name="__main__")
