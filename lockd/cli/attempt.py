"""Acquires locks for `lockd lock` and `lockd run`, and reports the outcome."""

import math
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from lockd.cli.filters import user_at_host
from lockd.cli.output.hints import WHY, break_line, unlock_line, with_options
from lockd.cli.output.locks import SHARED, as_json, describe_blockers, info_json, is_free
from lockd.cli.output.terminal import is_terminal
from lockd.cli.output.text import duration, since
from lockd.cli.output.wait_status import showing_wait_status
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import CycleLink, Holder, Lock, LockdClient, LockInfo

HOLDERS_MAX = 1000
"""A node returns at most this many holders of one lock."""

_DEADLOCK_ADVICE = (
    "Pass all names to one `lockd run`, or nest them in the same order everywhere.\n"
    "If the enclosing run does not wait for this one, pass --independent."
)


@dataclass(slots=True)
class Attempt:
    """One attempt of `lockd lock` or `lockd run` to acquire locks, with its outcome and the messages that report it.

    `token` is 0 until the attempt succeeds. After a failure, `blockers` holds the locks that were not free, or None if
    they could not be fetched. `deadlock` has the lines that explain why the wait was refused, if it was.
    """

    names: tuple[str, ...]
    mode: str
    ttl: float
    wait: float
    token: int = 0
    remaining: float = 0.0
    blockers: "tuple[LockInfo, ...] | None" = None
    deadlock: tuple[str, ...] = ()

    def acquire(self, client: "LockdClient", lock: "Lock") -> None:
        """Tries to acquire the lock. While it waits, it shows the current holder if stderr is a terminal."""
        from lockd_client import DeadlockError, LockdError

        timeout = -1 if self.wait in (0, math.inf) else self.wait
        shows_status = self.wait > 0 and is_terminal(sys.stderr)
        try:
            with showing_wait_status(client, lock, self.names) if shows_status else nullcontext():
                acquired = lock.acquire(blocking=self.wait > 0, timeout=timeout)
        except DeadlockError as error:
            self.deadlock = _describe_cycle(error.cycle)
            return
        if acquired:
            self.token = lock.token
            self.remaining = lock.remaining() if self.ttl else 0.0
            return
        try:
            infos = [client.get(name) for name in self.names]
        except LockdError:
            return  # The attempt has failed either way; only the details are missing.
        self.blockers = tuple(info for info in infos if not is_free(info))

    def conflicting_holders(self, client: "LockdClient") -> "list[Holder]":
        """Fetches the holders that must release their locks before this attempt can succeed."""
        holders = [holder for name in self.names for holder in client.get(name, limit=HOLDERS_MAX).holders]
        return [holder for holder in holders if self.mode != SHARED or holder.mode != SHARED]

    def refuse_if_blocked_by(self, outer_runs: "Sequence[Holder]") -> None:
        """Records a deadlock if there are enclosing runs among the conflicting holders."""
        self.deadlock = tuple(
            f"{escaped(each.name)} is held by the enclosing `lockd run` ({escaped(each.owner)})" for each in outer_runs
        )

    def show(self, output: str) -> None:
        if output == "json":
            click.echo(as_json(self._json()))
        elif self.token:
            click.echo(str(self.token))

    def refusal(self) -> str:
        """Returns the message that says why the locks were not acquired."""
        what = self._joined_names
        if self.deadlock:
            lines = [f"waiting for {what} would cause a deadlock:", *(f"  {line}" for line in self.deadlock)]
            return "\n".join([*lines, _DEADLOCK_ADVICE])
        if self.blockers == ():
            return f"{what} was held by someone else, but is free now; try again"
        lines = [line for info in self.blockers or () for line in describe_blockers(info)]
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
        return f"You hold {self._joined_names} {until}. To release it:\n{unlock_line(self.names[0], self.token)}"

    def hint_after_failure(self) -> str:
        """Returns a hint after a failed attempt: how to release the user's own earlier hold, or how to wait."""
        own = user_at_host()
        yours = [hold for info in self.blockers or () for hold in info.holders if hold.owner == own]
        if yours:
            return "\n".join(release_hint(yours[0], "unlock"))
        return "" if self.wait else f"To wait for it:\n{with_options('--wait', 'forever')}"

    @property
    def _joined_names(self) -> str:
        return escaped(", ".join(self.names))

    def _json(self) -> dict[str, object]:
        return {
            "names": self.names,
            "mode": self.mode,
            "acquired": self.token > 0,
            "outcome": "GRANTED" if self.token else "TIMED_OUT" if self.wait else "HELD_BY_OTHER",
            "token": self.token,
            "ttl": self.ttl,
            "lease_remaining": self.remaining,
            "in_the_way": [info_json(info) for info in self.blockers or ()],
        }


def _describe_cycle(cycle: "Sequence[CycleLink]") -> tuple[str, ...]:
    """Returns one line for each wait in a deadlock. The node hides the waits that the caller may not see."""
    lines = []
    for place, link in enumerate(cycle):
        who = escaped(link.owner or "someone else") if place else "this command"
        is_last = place == len(cycle) - 1
        blocker = "an enclosing `lockd run`" if is_last else escaped(cycle[place + 1].owner or "someone else")
        lines.append(f"{who} waits for {escaped(link.name or 'another lock')}, and is blocked by {blocker}")
    return tuple(lines) or ("the locks form a cycle",)


def release_hint(holder: "Holder", command: str, reason: str = "") -> list[str]:
    """Returns lines that suggest `unlock` for the user's own hold, and `break` otherwise."""
    if command == "unlock" and holder.owner == user_at_host():
        return ["To release it:", unlock_line(holder.name, holder.token)]
    return [
        "To break it:",
        break_line(holder.name, holder.token, reason or WHY),
    ]
