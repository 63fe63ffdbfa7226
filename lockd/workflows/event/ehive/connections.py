"""Opens connections to pipelines, so that one that does not answer delays only the work that needs it.

Every read and write has a timeout, which also covers the server's greeting. A timeout alone would still let callers
fill all of the API's threads, so each pipeline and each server may occupy only a few of them.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, Final

from sqlalchemy import Connection

from lockd.workflows.databases import Address, connected
from lockd.workflows.event.ehive.encoding import decode
from lockd.workflows.steps import TryAgain, current_run

TIMEOUT_S: Final = 30.0
CALLS_MAX: Final = 4
"""The most calls that use one pipeline at a time, and the most that are connecting to one server."""
STALLED_AFTER_S: Final = 5.0
"""Further calls wait for their turn, unless all of those have already taken this long."""


class _Bulkhead:
    """Limits the number of concurrent calls to one pipeline or server."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._calls = 0
        self._last_start = 0.0

    @contextmanager
    def entered(self, address: Address) -> Iterator[None]:
        """Counts the `with` block as a call, once its turn has come. Raises TryAgain if the others are stuck."""
        with self._changed:
            while self._calls >= CALLS_MAX:
                remaining = self._last_start + STALLED_AFTER_S - time.monotonic()
                if remaining <= 0:
                    raise TryAgain(f"{address} does not answer: {self._calls} earlier calls are still waiting for it")
                self._changed.wait(remaining)
            self._calls += 1
            self._last_start = time.monotonic()
        try:
            yield
        finally:
            with self._changed:
                self._calls -= 1
                self._changed.notify()


_bulkheads: dict[str, _Bulkhead] = {}


def _turn(address: Address) -> AbstractContextManager[None]:
    """Waits for a turn at a pipeline or a server. A job needs none, because it occupies only its own thread."""
    if current_run.get():
        return nullcontext()
    return _bulkheads.setdefault(address.resource, _Bulkhead()).entered(address)


@contextmanager
def open_hive(address: Address, *, write: bool = False) -> Iterator[Connection]:
    """Opens a transaction like databases.connected(). On SQLite, text that is not UTF-8 raises no error."""
    with _turn(address), ExitStack() as stack:
        with _turn(address.location) if address.engine == "mysql" else nullcontext():
            connection = stack.enter_context(connected(address, write=write, timeout=TIMEOUT_S))
        if address.engine == "sqlite":
            driver: Any = connection.connection.driver_connection
            driver.text_factory = decode
        yield connection
