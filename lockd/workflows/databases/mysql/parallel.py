"""Works on several tables at once, with one thread and one connection for each."""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_EXCEPTION, Future, wait
from contextlib import ExitStack, suppress
from contextvars import copy_context
from typing import Any

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.heartbeat import Activity, Heartbeat, Progress
from lockd.workflows.databases.mysql.connection import Execute, copy_session, kill_safely, open_session
from lockd.workflows.steps import Failed, TryAgain

POLL_S = 0.2
STOP_TIMEOUT_S = 10.0


def in_parallel[Item, Result](
    database: Address,
    work: Callable[[Execute, Item], Result],
    items: Sequence[Item],
    threads: int,
    heartbeat: Heartbeat,
    *,
    progress: Callable[[int], Progress | None] = lambda _done: None,
    interrupt: Callable[[], None] = lambda: None,
) -> list[Result]:
    """Calls `work` with a connection to the database for each item, and returns the results in order.

    The calling thread keeps the heartbeat going with the result of `progress`, which receives the number of finished
    items. If the heartbeat or any call raises, the running statements are killed if that is safe, `interrupt` is called
    to end whatever else the threads wait for, and the exception is raised again.
    """
    if items and (start := progress(0)):
        heartbeat.begin(start)
    pool = _Pool(database, work, items)
    try:
        pool.connect(min(threads, len(items)))
        # No connection is opened after this check. A later attempt at the copy kills the existing ones, so a worker
        # that is paused and loses its locks cannot write into that attempt's tables.
        heartbeat.check()
        pool.start()
        while True:
            done, running = wait(pool.futures, POLL_S, FIRST_EXCEPTION)
            for future in done:
                future.result()
            heartbeat.beat(progress(len(pool.results)))
            if not running:
                return [pool.results[index] for index in range(len(items))]
    except BaseException:
        pool.cancel(interrupt)
        raise


def counting(activity: Activity, items: Sequence[object], unit: str = "tables") -> Callable[[int], Progress | None]:
    """Returns a `progress` function for in_parallel() that counts the finished items."""
    return lambda done: Progress(activity, done, len(items), unit) if items else None


class _Pool[Item, Result]:
    """A pool of threads that take items from one queue, each with its own connection.

    They are daemon threads, unlike those of ThreadPoolExecutor, so a server that hangs cannot block a shutdown.
    """

    def __init__(self, database: Address, work: Callable[[Execute, Item], Result], items: Sequence[Item]) -> None:
        self.futures: list[Future[None]] = []
        self.results: dict[int, Result] = {}
        self._database, self._work = database, work
        self._queue = deque(enumerate(items))
        self._unused: list[tuple[ExitStack, Execute]] = []
        self._connection_ids: list[int] = []
        self._is_cancelled = False

    def connect(self, count: int) -> None:
        """Opens up to `count` connections. One is enough if the server refuses more."""
        for _ in range(count):
            try:
                with ExitStack() as stack:
                    execute = stack.enter_context(copy_session(self._database))
                    self._connection_ids.append(int(execute("SELECT CONNECTION_ID()")[0][0]))
                    self._unused.append((stack.pop_all(), execute))
            except TryAgain:
                if not self._unused:
                    raise
                return

    def start(self) -> None:
        while self._unused:
            future: Future[None] = Future()
            self.futures.append(future)
            arguments = (self._run, *self._unused.pop(), future)
            threading.Thread(target=copy_context().run, args=arguments, name="copy", daemon=True).start()

    def cancel(self, interrupt: Callable[[], None]) -> None:
        self._is_cancelled = True
        self._queue.clear()
        interrupt()
        for stack, _ in self._unused:
            stack.close()
        if all(future.done() for future in self.futures):
            return
        session = open_session(self._database.location, read_timeout=STOP_TIMEOUT_S, use_unicode=False)
        with suppress(Failed, TryAgain), session as execute:
            kill_safely(execute, lambda process: process.id in self._connection_ids)
        wait(self.futures, STOP_TIMEOUT_S)

    def _run(self, connection: ExitStack, execute: Execute, future: Future[None]) -> None:
        def execute_unless_cancelled(
            statement: str | bytes, *values: object, header: bool = False
        ) -> Sequence[tuple[Any, ...]]:
            if self._is_cancelled:  # A write must not start on a connection that is about to be killed.
                raise TryAgain("the work on the other tables has stopped")
            return execute(statement, *values, header=header)

        try:
            with connection:
                while True:
                    try:
                        index, item = self._queue.popleft()
                    except IndexError:
                        break
                    self.results[index] = self._work(execute_unless_cancelled, item)
        except BaseException as error:  # noqa: BLE001 - the calling thread raises it
            future.set_exception(error)
        else:
            future.set_result(None)
