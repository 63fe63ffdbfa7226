"""What is done about requests for locks whose callers have gone before they were answered."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from lockd.clock import Clock
from lockd.machine.commands import Acquire, Call, Command, Key
from lockd.machine.constants import RECORD_KEEP_MS
from lockd.machine.outcomes import Answer, Queued

COME_BACK_S = 2.0
"""A call that broke off is withdrawn after this time, so that its client can come back through another node."""

FORGET_S = RECORD_KEEP_MS / 1000
"""A call that ended is remembered this long: by then a late copy of its command is too old to act."""

Propose = Callable[[Key, Call, Callable[[object], None]], None]
"""Sends the withdrawal of this request, and of this call of it, to the log. The last argument is told of its end."""


def withdrawn_by(command: Command) -> Key | None:
    """The id by which it is withdrawn when its caller goes: of an Acquire without a session."""
    return command.request.key if isinstance(command, Acquire) and not command.session else None


@dataclass(slots=True)
class Gone:
    """An Acquire whose caller has gone before it was answered."""

    key: Key
    since: float
    is_withdrawing: bool = True
    """A withdrawal is on its way, or waits for its time."""
    is_waiting: bool = False
    """For its client to come back."""
    was_seen: bool = False
    """Parked or granted, meanwhile: the withdrawal on its way may come before that."""


class Withdrawals:
    def __init__(self, clock: Clock, propose: Propose) -> None:
        self._clock, self._propose = clock, propose
        self._gone: dict[Call, Gone] = {}

    def add(self, call: Call, key: Key, *, broke_off: bool) -> None:
        """broke_off: its client may come back."""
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
        """A call whose caller has gone was parked or granted: only a withdrawal that is applied later undoes that.

        A call that parks after it was answered was taken over by another attempt, and then by a late copy of itself:
        nobody waits for it, and nobody was told of a grant.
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
        """Before the node stops: those that wait for their clients to come back are proposed now."""
        for call in self._gone:
            self._withdraw_waiting(call)

    def repeat(self) -> None:
        """The state came as a whole: what was withdrawn may have been parked or granted since."""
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
