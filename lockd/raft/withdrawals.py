"""Withdraws lock requests whose callers went away before they were answered."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from lockd.clock import Clock
from lockd.machine.commands import GENERATED_DIGEST, Acquire, CallId, Command, Key
from lockd.machine.constants import RECORD_KEEP_MS
from lockd.machine.outcomes import Answer, Queued

RECONNECT_WITHIN_S = 2.0
"""After a disconnection, a request is withdrawn this much later, so that its client can retry on another node."""

FORGET_S = RECORD_KEEP_MS / 1000
"""An abandoned call is remembered this long. After that, a delayed copy of its command is too old to take effect."""

type ProposeWithdrawal = Callable[[Key, CallId, Callable[[object], None]], None]
"""Proposes the withdrawal of one call of a request, and invokes the callback when that has been applied."""


def withdrawal_key(command: Command) -> Key | None:
    """Returns the request key for withdrawing a command, or None if the command outlives its call.

    Only an Acquire is withdrawn, and in a session only if its caller has no request ID.
    """
    if isinstance(command, Acquire) and (not command.session or command.request.asked == GENERATED_DIGEST):
        return command.request.key
    return None


def can_be_resumed(command: Command) -> bool:
    """Returns whether a command is an Acquire whose caller knows its request ID, and can retry it on another node."""
    return isinstance(command, Acquire) and command.request.asked != GENERATED_DIGEST


@dataclass(slots=True)
class AbandonedCall:
    """Tracks an Acquire whose caller went away before it was answered."""

    key: Key
    since: float
    is_withdrawing: bool = True
    """Whether a withdrawal has been proposed or scheduled, and is not applied yet."""
    awaits_reconnect: bool = False
    """Whether the withdrawal is being delayed so that the client can reconnect."""
    took_effect: bool = False
    """Whether the call was queued or granted during a withdrawal, which may therefore have come too early."""


class Withdrawals:
    """Proposes withdrawals for abandoned calls, and repeats them if a delayed copy of a call takes effect later."""

    def __init__(self, clock: Clock, propose: ProposeWithdrawal) -> None:
        self._clock, self._propose = clock, propose
        self._abandoned: dict[CallId, AbandonedCall] = {}

    def add(self, call: CallId, key: Key, *, disconnected: bool) -> None:
        """Withdraws an abandoned call. If its client has disconnected, it first gets some time to come back."""
        now = self._clock.monotonic()
        while self._abandoned:
            oldest = next(iter(self._abandoned))
            if now - self._abandoned[oldest].since < FORGET_S:
                break
            del self._abandoned[oldest]
        self._abandoned[call] = AbandonedCall(key, now, awaits_reconnect=disconnected)
        if disconnected:
            asyncio.get_running_loop().call_later(RECONNECT_WITHIN_S, self._withdraw_delayed, call)
        else:
            self._withdraw(call)

    def on_late_answer(self, answer: Answer) -> None:
        """Handles a Queued or Granted answer for a call that is no longer pending. Only a later withdrawal undoes it.

        A call can be queued after it was answered, if another attempt took it over and a delayed copy of the call then
        took it back. No client is waiting for that call, and no client was told of a grant.
        """
        abandoned = self._abandoned.get(answer.call)
        if abandoned is None:
            if isinstance(answer.outcome, Queued) and answer.key:
                self.add(answer.call, answer.key, disconnected=True)
        elif abandoned.is_withdrawing:
            abandoned.took_effect = True
        else:
            self._withdraw(answer.call)

    def flush(self) -> None:
        """Proposes all delayed withdrawals now. Call this before the node stops."""
        for call in self._abandoned:
            self._withdraw_delayed(call)

    def repeat(self) -> None:
        """Withdraws all abandoned calls again after a snapshot, whose entries may have queued or granted them."""
        for call, abandoned in self._abandoned.items():
            if not abandoned.is_withdrawing:
                self._withdraw(call)

    def _withdraw_delayed(self, call: CallId) -> None:
        abandoned = self._abandoned.get(call)
        if abandoned and abandoned.awaits_reconnect:
            self._withdraw(call)

    def _withdraw(self, call: CallId) -> None:
        abandoned = self._abandoned.get(call)
        if abandoned is None:
            return
        abandoned.is_withdrawing, abandoned.awaits_reconnect, abandoned.took_effect = True, False, False

        def done(_: object) -> None:
            abandoned.is_withdrawing = False
            if abandoned.took_effect:
                self._withdraw(call)

        self._propose(abandoned.key, call, done)
