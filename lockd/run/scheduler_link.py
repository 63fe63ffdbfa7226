"""Connects a `lockd run` process to the `lockd cron` that has started it.

The scheduler passes an `Order` in an environment variable, and the run reports an `Event` on each line of a socket.
lockd can be upgraded while a scheduler runs, so both sides ignore what they do not know, and nothing may be removed.

A scheduler of release 0.10 lets the run wait for the lock, and ends that wait by writing to the socket. Later ones wait
themselves, and pass a ticket.
"""

import json
import math
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from lockd.logs.writer import start_thread

if TYPE_CHECKING:
    from lockd_client import Lock

VARIABLE = "LOCKD_CRON_ORDER"


class Order(NamedTuple):
    """Contains the settings that the scheduler passes to a `lockd run` process when it starts it."""

    link: int
    """The file descriptor of the socket that connects the two processes."""
    output: int
    """The file descriptor of the read end of the pipe to which the job writes."""
    variables: dict[str, str]
    """The crontab's variables. They apply to the job but not to lockd, and as arguments they would show in `ps`."""
    due: int | None = None
    """If the run has to wait for its lock, the Unix time for which it is scheduled."""

    @classmethod
    def parse(cls, text: str) -> "Order":
        return cls(**{name: value for name, value in json.loads(text).items() if name in cls._fields})

    def as_environment(self) -> dict[str, str]:
        return {VARIABLE: json.dumps(self._asdict())}


class Event(StrEnum):
    """Lists what a run tells the scheduler."""

    STARTED = "started"
    SKIPPED = "skipped"
    WITHDRAWN = "withdrawn"


class _WaitEnded(KeyboardInterrupt):
    """The scheduler has ended the wait, or has died."""


class SchedulerLink:
    """The run's end of the link. Without a scheduler, it does nothing. Create it before the command is forked."""

    def __init__(self) -> None:
        text = os.environ.pop(VARIABLE, "")
        self._order = Order.parse(text) if text else None
        if self._order:
            os.set_inheritable(self._order.link, False)
            os.set_inheritable(self._order.output, False)

    @property
    def variables(self) -> dict[str, str]:
        return self._order.variables if self._order else {}

    @property
    def scheduled_at(self) -> float:
        """The Unix time for which a scheduler has started this run to wait for its lock, or minus infinity."""
        return -math.inf if self._order is None or self._order.due is None else self._order.due

    def report(self, event: Event, detail: str = "") -> bool:
        """Tells the scheduler of an event, and returns whether there is a scheduler."""
        if self._order:
            with suppress(OSError):
                os.write(self._order.link, f"{event} {detail}\n".encode())
        return self._order is not None

    @contextmanager
    def waiting(self, lock: "Lock") -> Iterator[None]:
        """Lets the scheduler end the wait for a lock, unless it has already been granted. This process then exits."""
        if self._order is None:
            yield
            return
        if self._order.due is None:
            start_thread(self._discard_output, "lockd-scheduler")
            yield
            return

        def end_wait(_number: int, _frame: object) -> None:
            if not lock.token:
                raise _WaitEnded

        try:
            try:
                signal.signal(signal.SIGIO, end_wait)
                start_thread(self._listen, "lockd-scheduler")
                yield
            finally:
                signal.signal(signal.SIGIO, lambda _number, _frame: None)
        except _WaitEnded:
            self.report(Event.WITHDRAWN)
            raise SystemExit(os.EX_TEMPFAIL) from None

    def _listen(self) -> None:
        """Ends the wait on request, or if the scheduler dies."""
        assert self._order is not None
        main = threading.main_thread().ident
        assert main is not None
        with suppress(OSError):
            os.read(self._order.link, 1)
        signal.pthread_kill(main, signal.SIGIO)
        self._discard_output()

    def _discard_output(self) -> None:
        """Waits until the scheduler has died, and then discards the job's output, so that the job goes on.

        SIGPIPE could otherwise end one command of a line, and the line could still exit with 0.
        """
        assert self._order is not None
        with suppress(OSError):
            while os.read(self._order.link, 1):
                pass
        while os.read(self._order.output, 65536):
            pass
