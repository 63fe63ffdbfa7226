"""Runs statements that need exclusive use of tables, without holding up those tables' readers for long.

While a RENAME or DROP waits for one table, the server queues every new query of that table behind it, and of all the
tables that it has already locked. One forgotten transaction would stop a whole database. So such a statement gives up
after a few seconds, and is tried again once the readers have had their turn.

The server's lock_wait_timeout starts again for each table, so a thread also limits the wait of the whole statement.
"""

import re
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from typing import Any

import pymysql

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.changes import DROPPED, changing
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.interruption import current_scope, interrupting
from lockd.workflows.databases.mysql.connection import Execute, first_column, open_session
from lockd.workflows.databases.processlist import processes
from lockd.workflows.databases.waits import Wait, waiting
from lockd.workflows.steps import Failed, TryAgain, current_run

TABLE_WAIT_S = 3
STATEMENT_WAIT_S = 4.0
PAUSE_MIN_S = 2.0
PAUSE_MAX_S = 15.0
IN_USE_S = 600
"""The attempts go on for this long. After that the step is retried, which may mean copying the database again."""
POLL_S = 0.2
ANSWER_S = 3

_EXCLUSIVE = re.compile(r"ALTER|CREATE|DROP|LOCK|RENAME")
_LOCK_WAIT_TIMEOUT, _DEADLOCK, _INTERRUPTED = 1205, 1213, 1317


class InUse(TryAgain):
    """A statement has given up, because others are using its tables."""


class Session:
    """Wraps a connection that changes `database`. `check` is called between attempts, and may raise to end them."""

    def __init__(self, execute: Execute, database: Address, check: Callable[[], None]) -> None:
        self._execute, self._database, self._check = execute, database, check
        self._id = int(first_column(execute, "SELECT CONNECTION_ID()")[0])
        self._set_timeout(IN_USE_S)

    def __call__(self, statement: str | bytes, *values: object, header: bool = False) -> Sequence[tuple[Any, ...]]:
        """Runs a statement like Execute, and repeats it while its tables are in use. Raises InUse after IN_USE_S."""
        return self.retrying(lambda: self.once(statement, *values, header=header))

    def once(self, statement: str | bytes, *values: object, header: bool = False) -> Sequence[tuple[Any, ...]]:
        """Runs a statement like Execute. Raises InUse if it has kept others waiting for a few seconds."""
        start = statement[:10]
        if not _EXCLUSIVE.match(start.decode("latin-1") if isinstance(start, bytes) else start):
            return self._execute(statement, *values, header=header)
        self._set_timeout(TABLE_WAIT_S)
        ended, killed = threading.Event(), threading.Event()
        watchdog = threading.Thread(target=self._watch, args=(ended, killed), name="lock-wait-limit", daemon=True)
        watchdog.start()
        try:
            return self._execute(statement, *values, header=header)
        except pymysql.err.Error as error:
            code = error.args[0]
            if code in (_LOCK_WAIT_TIMEOUT, _DEADLOCK) or (code == _INTERRUPTED and killed.is_set()):
                raise InUse(f"{self._database}: others are using it") from None
            raise
        finally:
            ended.set()
            watchdog.join()
            with suppress(pymysql.err.Error):  # If the connection is lost, the next statement will say so.
                self._set_timeout(IN_USE_S)  # With a short one, information_schema could leave out a locked table.

    def retrying[T](self, attempt: Callable[[], T]) -> T:
        """Calls a function until it no longer raises InUse, for up to IN_USE_S. A job shows this time as a stall."""
        began, pause = time.monotonic(), PAUSE_MIN_S
        with suppress(InUse):
            return attempt()
        with waiting(Wait(self._database, since=began, is_in_use=True)):
            while time.monotonic() - began < IN_USE_S:
                self._pause(pause)
                pause = min(2 * pause, PAUSE_MAX_S)
                with suppress(InUse):
                    return attempt()
            raise InUse(f"{self._database}: others are using it")

    def _pause(self, seconds: float) -> None:
        end, scope = time.monotonic() + seconds, current_scope.get()
        while time.monotonic() < end and not (scope and scope.should_stop()):
            time.sleep(POLL_S)
        self._check()
        if scope and scope.should_stop():
            raise TryAgain(f"{self._database}: the wait for its tables was interrupted")

    def _watch(self, ended: threading.Event, killed: threading.Event) -> None:
        """Kills the statement if it waits for a lock after STATEMENT_WAIT_S. One that has all its locks may finish."""
        if ended.wait(STATEMENT_WAIT_S):
            return
        timeouts = {"connect_timeout": ANSWER_S, "read_timeout": ANSWER_S}
        with suppress(Failed, TryAgain), open_session(self._database.location, **timeouts) as other:
            while not ended.is_set():
                process = processes(other).get(self._id)
                if process and process.needs_lock:
                    killed.set()
                    other(f"KILL QUERY {self._id}")
                ended.wait(POLL_S)

    def _set_timeout(self, seconds: int) -> None:
        self._execute(f"SET SESSION lock_wait_timeout = {seconds}")


def drop_database(database: Address, check: Callable[[], None]) -> None:
    """Drops a database if it exists, once nobody is using it. Raises Failed or TryAgain."""
    run = current_run.get()
    with interrupting(run.is_halted) if run else nullcontext(), open_session(database.location, write=True) as execute:
        session = Session(execute, database, check)
        session.retrying(lambda: _try_to_drop(session, database))


def _try_to_drop(session: Session, database: Address) -> None:
    """Makes one attempt, which leaves a record for events unless it ends while it waits for the tables."""
    with changing(database, DROPPED) as withdraw:
        try:
            session.once(f"DROP DATABASE IF EXISTS {quoted(database.name)}")
        except (InUse, pymysql.err.Error) as error:
            if isinstance(error, InUse) or error.args[0] == _INTERRUPTED:  # lockd kills only a DROP that is waiting.
                withdraw()
            raise
