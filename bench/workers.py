"""Runs blocking clients in a process each, and lets them take and release locks on request."""

import asyncio
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection

from msgspec import Struct

EXIT_WITHIN_S = 10.0

type NameOf = Callable[[int, int], str]
"""A function that names the lock to take, given the caller's number and its count of earlier pairs."""

type Hold = Callable[[str], AbstractContextManager[object]]
"""A function whose result holds the named lock for the length of a `with` block."""

type Connect = Callable[[], AbstractContextManager[Hold]]
"""A function that opens a blocking client. It must be picklable, because a worker calls it."""


class Pair(Struct, frozen=True, gc=False):
    """The times at which one lock was requested and released.

    The garbage collector does not track these objects, because scanning all the samples would distort the results.
    """

    asked: float
    released: float


class Worker:
    """Controls a process that has one blocking client."""

    def __init__(self, pipe: Connection) -> None:
        self._pipe = pipe

    async def take(self, caller: int, name_of: NameOf, end: float) -> list[Pair]:
        """Makes the process take and release locks until `end`, which is a time on the monotonic clock."""
        self._pipe.send((caller, name_of, end))
        loop = asyncio.get_running_loop()
        has_answered = asyncio.Event()
        loop.add_reader(self._pipe.fileno(), has_answered.set)
        try:
            await has_answered.wait()
        finally:
            loop.remove_reader(self._pipe.fileno())
        os.set_blocking(self._pipe.fileno(), True)  # uvloop has changed that, and a long answer arrives in parts.
        pairs: list[Pair] = self._pipe.recv()
        return pairs


@contextmanager
def running_workers(clients: Sequence[Connect]) -> Iterator[list[Worker]]:
    """Starts a process for each client, and yields once all of them have connected."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["bench.loops"])  # Otherwise each worker would spend a second on its imports.
    pipes = []
    with ExitStack() as processes, ExitStack() as open_pipes:
        for number, connect in enumerate(clients):
            ours, theirs = context.Pipe()
            process = context.Process(target=_work, args=(connect, number, theirs))
            process.start()
            processes.callback(process.kill)
            processes.callback(process.join, EXIT_WITHIN_S)
            theirs.close()
            pipes.append(open_pipes.enter_context(ours))
        for pipe in pipes:
            pipe.recv()
        yield [Worker(pipe) for pipe in pipes]


def _work(connect: Connect, number: int, pipe: Connection) -> None:
    """Serves the requests of a Worker until the pipe is closed."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C should not print a traceback for each worker.
    with connect() as hold, suppress(EOFError, ConnectionError):
        with hold(f"connect/{number}"):
            pass
        pipe.send(None)
        while True:
            pipe.send(_take(hold, *pipe.recv()))


def _take(hold: Hold, caller: int, name_of: NameOf, end: float) -> list[Pair]:
    pairs: list[Pair] = []
    while (asked := time.monotonic()) < end:
        with hold(name_of(caller, len(pairs))):
            pass
        pairs.append(Pair(asked, time.monotonic()))
    return pairs
