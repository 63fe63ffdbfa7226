"""Lets a server that is slow to start serve one test file after another.

Tests change a server's global settings and list its connections, so a file has the server to itself until that file
ends. A second one starts only for a file that runs at the same time. Each server belongs to a process of its own,
its keeper, which stops it once pytest's process has closed their connection or has died.
"""

import functools
import os
import pickle
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

import pytest

from tests.support.isolation.forks import Fork, Link

_fixtures: dict[str, Callable[[], Iterator[object]]] = {}

borrow: Callable[[str], bytes] | None = None
"""In a worker, this asks for the offer of a fixture's keeper."""


def shared[T](start: Callable[[], Iterator[T]]) -> Callable[[], Iterator[T]]:
    """Makes a session fixture outlive the file that first uses it. It takes no arguments, and its value is pickled."""
    name = f"{start.__module__}.{start.__qualname__}"
    _fixtures[name] = start

    @functools.wraps(start)
    def fixture() -> Iterator[T]:
        assert borrow, f"{name} needs the plugin {__package__}"
        outcome, value = pickle.loads(borrow(name))
        if outcome == "skipped":
            pytest.skip(value)
        if outcome == "failed":
            pytest.fail(f"{name} could not start:\n{value}", pytrace=False)
        yield value

    return fixture


def _keep(name: str, link: Link) -> None:
    os.setsid()  # After Ctrl-C, the workers still need the server for their teardown.
    with ExitStack() as stack:
        try:
            offer = pickle.dumps(("started", stack.enter_context(contextmanager(_fixtures[name])())))
        except pytest.skip.Exception as skip:
            offer = pickle.dumps(("skipped", skip.msg))
        except Exception, pytest.fail.Exception:
            offer = pickle.dumps(("failed", traceback.format_exc()))
        with suppress(EOFError, ConnectionError):
            link.send_bytes(offer)
            link.recv_bytes()


class Keeper(Fork):
    """The process that has one instance of a shared fixture."""

    def __init__(self, fixture: str) -> None:
        super().__init__(functools.partial(_keep, fixture))
        self.fixture = fixture
        self.offer: bytes | None = None

    def receive_offer(self) -> bytes:
        try:
            self.offer = self.link.recv_bytes()
        except EOFError:
            self.offer = pickle.dumps(("failed", f"its process ended with code {self.join()}"))
        return self.offer


class Keepers:
    """All the keepers of a session."""

    def __init__(self) -> None:
        self._all: list[Keeper] = []
        self._idle = defaultdict[str, list[Keeper]](list)

    def lend(self, fixture: str) -> Keeper:
        """Returns an idle keeper, or else a new one, which has no offer yet."""
        if self._idle[fixture]:
            return self._idle[fixture].pop()
        self._all.append(Keeper(fixture))
        return self._all[-1]

    def take_back(self, keeper: Keeper, *, is_spoiled: bool) -> None:
        if is_spoiled:
            keeper.link.close()
        else:
            self._idle[keeper.fixture].append(keeper)

    def stop(self) -> list[str]:
        """Stops all servers, and returns the names of the fixtures whose teardown failed."""
        for keeper in self._all:
            keeper.link.close()
        return [keeper.fixture for keeper in self._all if keeper.join() != 0]
