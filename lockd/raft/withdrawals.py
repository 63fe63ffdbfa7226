"""Withdraws lock requests whose callers went away before they were answered."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from lockd.clock import Clock
from lockd.machine.commands import Acquire, Call, Command, Key
from lockd.machine.constants import RECORD_KEEP_MS
from lockd.machine.outcomes import Answer, Queued

COME_BACK_S = 2.0
"""After a disconnection, a request is withdrawn this much later, so that its client can retry on another node."""

FORGET_S = RECORD_KEEP_MS / 1000
"""An abandoned call is remembered this long. After that, a delayed copy of its command is too old to take effect."""

Propose = Callable[[Key, Call, Callable[[object], None]], None]
"""Proposes the withdrawal of one call of a request, and invokes the callback when that has been applied."""


def withdrawn_by(command: Command) -> Key | None:
    """Returns the request key for withdrawing a command, or None unless it is an Acquire without a session."""
    return command.request.key if isinstance(command, Acquire) and not command.session else None


@dataclass(slots=True)
class Gone:
    """Tracks an Acquire whose caller went away before it was answered."""

    key: Key
    since: float
    is_withdrawing: bool = True
    """Whether a withdrawal has been proposed or scheduled, and is not applied yet."""
    is_waiting: bool = False
    """Whether the withdrawal is being delayed so that the client can reconnect."""
    was_seen: bool = False
    """Whether the call was queued or granted during a withdrawal, which may therefore have come too early."""


class Withdrawals:
    """Proposes withdrawals for abandoned calls, and repeats them if a delayed copy of a call takes effect later."""

    def __init__(self, clock: Clock, propose: Propose) -> None:
        self._clock, self._propose = clock, propose
        self._gone: dict[Call, Gone] = {}

    def add(self, call: Call, key: Key, *, broke_off: bool) -> None:
        """Withdraws an abandoned call. If its client has disconnected, it first gets some time to come back."""
        now = self._clock.monotonic()
        while self._gone:
            oldest = next(iter(self._gone))
            if now - self._gone[oldest].since < FORGET_S:
                break
            del self._gone[oldest]
        self._gone[call] = Gone(key, now, is_waiting=broke_off)
        if broke_off:
            asyncio.get_running_loop().call_later(COME_BACK_S, self._withdraw_waiting, call)
        else:
            self._withdraw(call)

    def see_again(self, answer: Answer) -> None:
        """Handles a Queued or Granted answer for a call that is no longer pending. Only a later withdrawal undoes it.

        A call can be queued after it was answered, if another attempt took it over and a delayed copy of the call then
        took it back. Nobody is waiting for that call, and nobody was told of a grant.
        """
        gone = self._gone.get(answer.call)
        if gone is None:
            if isinstance(answer.outcome, Queued) and answer.key:
                self.add(answer.call, answer.key, broke_off=True)
        elif gone.is_withdrawing:
            gone.was_seen = True
        else:
            self._withdraw(answer.call)

    def flush(self) -> None:
        """Proposes all delayed withdrawals now. Call this before the node stops."""
        for call in self._gone:
            self._withdraw_waiting(call)

    def repeat(self) -> None:
        """Withdraws all abandoned calls again after a snapshot, whose entries may have queued or granted them."""
        for call, gone in self._gone.items():
            if not gone.is_withdrawing:
                self._withdraw(call)

    def _withdraw_waiting(self, call: Call) -> None:
        gone = self._gone.get(call)
        if gone and gone.is_waiting:
            self._withdraw(call)

    def _withdraw(self, call: Call) -> None:
        gone = self._gone.get(call)
        if gone is None:
            return
        gone.is_withdrawing, gone.is_waiting, gone.was_seen = True, False, False

        def done(_: object) -> None:
            gone.is_withdrawing = False
            if gone.was_seen:
                self._withdraw(call)

        self._propose(gone.key, call, done)
