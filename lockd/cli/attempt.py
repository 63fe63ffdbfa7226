"""Acquires locks for `lockd lock` and `lockd run`, and reports the outcome."""

import math
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

import click

from lockd.cli import exits
from lockd.cli.filters import user_at_host
from lockd.cli.output.hints import WHY, break_line, is_given, thaw_line, unlock_line, with_options
from lockd.cli.output.locks import describe_blockers, describe_slots, info_json, is_free, is_freeze
from lockd.cli.output.terminal import is_terminal, print_json
from lockd.cli.output.text import duration, since
from lockd.cli.output.wait_status import showing_wait_status
from lockd.cli.params import TOKEN
from lockd.cli.wants import MODE_PARAMETERS, Want, describe_too_few_slots, parse_wants
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import CycleLink, Holder, Lock, LockdClient, LockInfo, RunRecord
    from lockd_client._schedules.run_spec import RunSpec

_DEADLOCK_ADVICE = (
    "Pass all names to one `lockd run`, or nest them in the same order everywhere.\n"
    "If the enclosing run does not wait for this one, pass --independent."
)

take_over_option = click.option(
    "--take-over",
    "ticket",
    type=TOKEN,
    metavar="TICKET",
    help="Take over the locks of this ticket, which must include NAME if that is given. It never waits.",
)


def wanted_locks(names: tuple[str, ...], ticket: int | None, modes: Mapping[str, Any]) -> tuple[Want, ...]:
    """Returns the locks that the command line names. With --take-over, that is the one to expect, if any."""
    if ticket is None:
        return parse_wants(names, **modes)
    if len(names) > 1:
        raise click.UsageError("--take-over accepts at most one NAME, which the ticket must hold")
    others = [f"--{each.replace('_', '-')}" for each in MODE_PARAMETERS if is_given(each)]
    if others:
        raise click.UsageError(f"--take-over and {others[0]} cannot be combined: the ticket says which locks are held")
    if is_given("wait"):
        raise click.UsageError("--take-over and --wait cannot be combined: a takeover never waits")
    return tuple(Want(name, False) for name in names)


class Attempt:
    """One attempt to acquire locks or to take them over, with its outcome and the messages that report it.

    `token` is 0 until the attempt succeeds. After a failure, `blockers` holds the locks that were not free, or None if
    they could not be fetched. `deadlock` has the lines that explain why the wait was refused, if it was.

    `once` has the arguments for a run record, if any. `record` is that record if it kept the lock from being granted.
    """

    def __init__(
        self,
        wants: tuple[Want, ...],
        ticket: int | None,
        ttl: float,
        wait: float,
        once: RunSpec | None = None,
    ) -> None:
        self.wants, self.ticket, self.ttl, self.once = wants, ticket, ttl, once
        self.record: RunRecord | None = None
        self.wait = 0.0 if ticket else wait
        self.token = 0
        self.remaining = 0.0
        self.held_slots: Mapping[str, tuple[int, ...]] = {}
        self.blockers: tuple[LockInfo, ...] | None = None
        self.deadlock: tuple[str, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(want.name for want in self.wants)

    def new_lock(self, client: LockdClient, *, auto_renew: bool = True, **options: Any) -> Lock:
        """Creates the lock object for `acquire()`. The options are those of the client's `LockSpec`."""
        from lockd_client._holds.lock_items import lock_items
        from lockd_client._holds.lock_spec import LockSpec, checked_ticket

        if self.ticket:
            name = next(iter(self.names), None)
            spec = LockSpec(names=(), ttl=self.ttl, ticket=checked_ticket(self.ticket), expected_name=name, **options)
        else:
            asks_to_wait = is_given("wait") and self.wait > 0
            is_scheduled = self.once is not None and self.once.schedule is not None
            spec = LockSpec(
                names=lock_items([want.for_client() for want in self.wants]),
                ttl=self.ttl,
                run=self.once,
                outlasts_outages=asks_to_wait,
                needs_contact=is_given("timeout") or not (asks_to_wait or is_scheduled),
                **options,
            )
        return client._lock(spec, auto_renew=auto_renew)  # noqa: SLF001 - a spec has options that are not public

    def acquire(self, client: LockdClient, lock: Lock) -> None:
        """Tries to acquire the lock. While it waits, it shows the current holder if stderr is a terminal."""
        from lockd_client import AlreadyDone, AttemptsExhausted, DeadlockError, LockdError, LockLost, TooFewSlots

        timeout = -1 if self.wait in (0, math.inf) else self.wait
        shows_status = self.wait > 0 and is_terminal(sys.stderr)
        try:
            with showing_wait_status(client, self.wants, lock.agent) if shows_status else nullcontext():
                acquired = lock.acquire(blocking=self.wait > 0, timeout=timeout)
        except DeadlockError as error:
            self.deadlock = _describe_cycle(error.cycle)
            return
        except (AlreadyDone, AttemptsExhausted) as error:
            self.record = error.record
            return
        except TooFewSlots:
            exits.fail(describe_too_few_slots(client, self.wants), exits.DATA)
        except LockLost:  # Only a takeover raises this.
            return
        if acquired:
            self.token, self.held_slots = lock.token, lock.held_slots
            self.remaining = lock.remaining() if self.ttl else 0.0
            if self.ticket:
                self.wants = tuple(Want(name, shared) for name, shared in lock.names)
            return
        try:
            infos = [want.fetch(client) for want in self.wants]
        except LockdError:
            return  # The attempt has failed either way; only the details are missing.
        self.blockers = tuple(info for info in infos if not is_free(info))

    def check_enclosing_runs(self, client: LockdClient, outer: Callable[[Sequence[Holder]], list[Holder]]) -> None:
        """Records a deadlock if the enclosing runs alone block this attempt. `outer` picks them from the holders."""
        blockers: list[Holder] = []
        for want in self.wants:
            info = want.fetch(client, None)
            blockers += want.blocked_by(outer(info.holders), info.size)
        self.deadlock = tuple(
            f"{escaped(each.tree or each.name)} is held by the enclosing `lockd run` ({escaped(each.owner)})"
            for each in blockers
        )

    def show(self, output: str) -> None:
        if output == "json":
            print_json(self._json())
        elif self.token:
            click.echo(str(self.token))

    def refusal(self) -> str:
        """Returns the message that says why the locks were not acquired."""
        what = self._joined_names
        if self.ticket:
            problem = f"does not hold {what}" if self.wants else "holds no lock"
            return f"ticket {self.ticket} {problem}: it was already used, has expired, never existed, or is in use"
        if self.deadlock:
            lines = [f"waiting for {what} would cause a deadlock:", *(f"  {line}" for line in self.deadlock)]
            return "\n".join([*lines, _DEADLOCK_ADVICE])
        if self.blockers == ():
            if any(want.tree for want in self.wants):
                return f"{what} was not acquired, but no holder blocks it now. Earlier waiters or a lock delay may"
            return f"{what} was held by someone else, but is free now; try again"
        trees = {want.name for want in self.wants if want.tree}
        lines = [line for info in self.blockers or () for line in describe_blockers(info, is_tree=info.name in trees)]
        return "\n".join(lines) or f"{what} was not acquired"

    def unprinted_token_message(self) -> str:
        """Returns the message for a lock that was acquired but whose fencing token could not be printed."""
        return (
            f"lockd: {self._joined_names} is held, but its token could not be printed. To release it:\n"
            f"{unlock_line(self.names[0], self.token)}"
        )

    def confirmation(self) -> str:
        """Returns the message that confirms a new hold on a terminal, with the command that releases it."""
        until = f"for {duration(self.ttl)}, until {since(-self.remaining)}" if self.ttl else "until you unlock it"
        held = ", ".join(self._describe_held(want) for want in self.wants)
        return f"You hold {held} {until}. To release it:\n{unlock_line(self.names[0], self.token)}"

    def hint_after_failure(self) -> str:
        """Returns a hint after a failed attempt: how to release the user's own earlier hold, or how to wait."""
        own = user_at_host()
        yours = [hold for info in self.blockers or () for hold in info.holders if hold.owner == own]
        if yours:
            return "\n".join(release_hint(yours[0], "unlock"))
        return "" if self.wait or self.ticket else f"To wait for it:\n{with_options('--wait', 'forever')}"

    @property
    def _joined_names(self) -> str:
        return escaped(", ".join(self.names))

    def _describe_held(self, want: Want) -> str:
        name = escaped(want.name)
        if want.name in self.held_slots:
            return f"{describe_slots(self.held_slots[want.name])} of {name}"
        return f"the tree {name}" if want.tree else name

    def _json(self) -> dict[str, object]:
        if self.ticket:
            refused = "NOT_HELD"
        elif self.wait:
            refused = "TIMED_OUT"
        else:
            refused = "HELD_BY_OTHER"
        return {
            "names": self.names,
            "mode": self.wants[0].mode if self.wants else "",
            "acquired": self.token > 0,
            "outcome": "GRANTED" if self.token else refused,
            "token": self.token,
            "ttl": self.ttl,
            "lease_remaining": self.remaining,
            "held_slots": dict(self.held_slots),
            "in_the_way": [info_json(info) for info in self.blockers or ()],
        }


def _describe_cycle(cycle: Sequence[CycleLink]) -> tuple[str, ...]:
    """Returns one line for each wait in a deadlock. The node hides the waits that the caller may not see."""
    lines = []
    for place, link in enumerate(cycle):
        who = escaped(link.owner or "someone else") if place else "this command"
        is_last = place == len(cycle) - 1
        blocker = "an enclosing `lockd run`" if is_last else escaped(cycle[place + 1].owner or "someone else")
        lines.append(f"{who} waits for {escaped(link.name or 'another lock')}, and is blocked by {blocker}")
    return tuple(lines) or ("the locks form a cycle",)


def release_hint(holder: Holder, command: str, reason: str = "") -> list[str]:
    """Returns lines that suggest `unlock` or `thaw` for the user's own hold, and `break` otherwise."""
    name = holder.tree or holder.name
    if command == "unlock" and holder.owner == user_at_host():
        return ["To release it:", thaw_line(name) if is_freeze(holder) else unlock_line(name, holder.token)]
    return ["To break it:", break_line(name, holder.token, reason or WHY)]
