"""Reports that a step is stalled by a server: for how long, what the server says, and what to do about it.

A statement is not stalled just because it is slow, since a checksum or a datacheck may take hours. So the server is
asked what each slow statement is doing.
"""

import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from typing import NamedTuple

import pymysql

from lockd.workflows.databases import changes
from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import CLIENT_CODES, list_processes
from lockd.workflows.databases.processlist import Process
from lockd.workflows.databases.waits import Wait, Waits, current_waits
from lockd.workflows.steps import Run, duration

STALLED_AFTER_S = 15.0
POLL_S = 3.0
ANSWER_S = 10  # A server that takes longer to list its connections counts as unreachable.

_SHORT_WRITE = re.compile(r"INSERT|REPLACE|UPDATE|DELETE|CREATE|RENAME|COMMIT|ALTER TABLE .* DISABLE KEYS")
_TABLE = re.compile(r"(?:FROM|INTO|TABLE) `([^`]+)`(?!\.)")
_DATABASE = re.compile(r"`([^`]+)`")  # On a connection without a database, every name starts with one.
_STATEMENT_MAX = 1 << 16  # This much of a statement is searched for the name of its table.
_SLOW_REPAIR = "Repair with keycache"  # MyISAM falls back to this if it has no room for sorting an index.

_GOES_ON = "The job then continues by itself"
_FREE_SPACE = f"Free some space on that server's disk. {_GOES_ON}, within a minute"
_END_BLOCKER = f"Another connection is blocking it: find that one with SHOW PROCESSLIST, and end its work. {_GOES_ON}"
_END_PROGRAM = f"Find that program with lsof or fuser, and make it close the file. {_GOES_ON}"
_END_QUERY = f"Let its query finish, or find that program with lsof or fuser and stop it. {_GOES_ON}"
_CHECK_DISK = f"Check whether that server's disk is full, or an open transaction holds these rows. {_GOES_ON}"
_IDLE_TIMEOUT = "The idle timeout of a proxy or firewall may be too short"
_CHECK_SERVER = "Check the server and the network. If it does not recover, cancel the job and retry it"


class Stall(NamedTuple):
    """A stalled request, with its cause and the remedy as sentences."""

    wait: Wait
    explanation: str

    def __str__(self) -> str:
        return (
            f"Stalled for {duration(time.monotonic() - self.wait.since)} on {_subject(self.wait)}: {self.explanation}"
        )


@contextmanager
def reporting_stalls(run: Run) -> Iterator[None]:
    """Watches the requests that are made inside the `with` block, and keeps the job's message up to date in a stall."""
    reporter = _Reporter(run)
    threading.Thread(target=reporter.watch, name="stalls", daemon=True).start()
    previous = current_waits.set(reporter.waits)
    try:
        yield
    finally:
        current_waits.reset(previous)
        reporter.stop()


class _Reporter:
    """Tells a job of its stalls and their ends. Its lock keeps those messages in order with the step's own."""

    def __init__(self, run: Run) -> None:
        self.waits = Waits(on_answer=lambda: self._report(None))
        self._run = run
        self._last: Stall | None = None
        self._stopped = threading.Event()
        self._lock = threading.Lock()

    def watch(self) -> None:
        while not self._stopped.wait(POLL_S):
            self._report(_find_stall(self.waits, self._readers_of))

    def _readers_of(self, database: Address) -> Sequence[str]:
        return changes.reading_processes(self._run.lockd, database) if self._run.lockd else ()

    def stop(self) -> None:
        with self._lock:
            self._stopped.set()

    def _report(self, stall: Stall | None) -> None:
        with self._lock:
            if self._stopped.is_set():
                return
            if stall:
                self.waits.stalled = stall.wait  # From now on, its answer calls this method again.
            if stall and stall.wait in self.waits.pending:
                is_new = self._last is None or self._last.explanation != stall.explanation
                self._run.notify(str(stall), "WARN" if is_new else None)
                self._last = stall
                return
            if self._last:
                self._run.notify(f"The stall on {_subject(self._last.wait)} has ended", "INFO")
            self._last = None
            self.waits.stalled = None


def _find_stall(waits: Waits, readers_of: Callable[[Address], Sequence[str]]) -> Stall | None:
    """Returns the stall of the request that has waited longest, if any."""
    slow = [wait for wait in waits.pending.copy() if time.monotonic() - wait.since >= STALLED_AFTER_S]
    ask = cache(_ask)
    for wait in sorted(slow, key=lambda wait: wait.since):
        explanation = _blame_events(wait, readers_of) or _explain(wait, ask)
        if explanation and wait in waits.pending:
            return Stall(wait, explanation)
    return None


def _ask(server: Address) -> Mapping[int, Process] | pymysql.err.Error | OSError:
    try:
        return list_processes(server, ANSWER_S)
    except (pymysql.err.Error, OSError) as error:
        return error


def _blame_events(wait: Wait, readers_of: Callable[[Address], Sequence[str]]) -> str:
    """Names the processes of events that a request may be waiting for, or returns "" if there are none."""
    if not (isinstance(wait.server, Address) and (wait.is_in_use or wait.is_for_checkpoint)):
        return ""
    processes = readers_of(wait.server)
    if not processes:
        return ""
    tool = "lsof or fuser" if wait.server.engine == "sqlite" else "SHOW PROCESSLIST"
    return (
        f"it is in use, probably by {' or '.join(processes)}, which an event is running: see `lockd event list "
        f"{processes[0]} --state running`. The job continues by itself once that query has ended. If it is another "
        f"program's, {tool} shows which"
    )


def _explain(wait: Wait, ask: Callable[[Address], Mapping[int, Process] | Exception]) -> str:
    """Says why a slow request is stalled and what to do, or returns "" if the server is working on it."""
    if wait.is_for_checkpoint:
        return f"another program is still reading earlier content, which the file must keep until then. {_END_QUERY}"
    if isinstance(wait.server, Address) and wait.server.engine == "sqlite":
        return f"another program is using it. {_END_PROGRAM}"
    if wait.is_in_use:
        return f"its tables are in use, so lockd tries again every few seconds. {_END_BLOCKER}"
    if isinstance(wait.server, str) or not wait.connection_id:
        return f"the server does not answer. {_CHECK_SERVER}"
    answer = ask(wait.server.location)
    is_short = _SHORT_WRITE.match(_text_of(wait)) is not None
    if isinstance(answer, Exception):
        if isinstance(answer, OSError) or answer.args[0] in CLIENT_CODES:
            return f"the server does not answer. {_CHECK_SERVER}"
        return f'a write has not finished, and the server says "{answer.args[-1]}". {_CHECK_DISK}' if is_short else ""
    process = answer.get(wait.connection_id)
    if process is None:
        return f"the server no longer has the job's connection. {_IDLE_TIMEOUT}. {_CHECK_SERVER}"
    says = f'the server says "{process.state or "idle"}"'
    if process.needs_space:
        return f"{says}. {_FREE_SPACE}"
    if process.needs_lock:
        return f"{says}. {_END_BLOCKER}"
    return f"a write has not finished, and {says}. {_CHECK_DISK}" if is_short or process.state == _SLOW_REPAIR else ""


def _subject(wait: Wait) -> str:
    """Names the table or database of a request, as far as its statement shows it."""
    statement = _text_of(wait).partition(" VALUES ")[0]
    if isinstance(wait.server, Address) and not wait.server.name and (database := _DATABASE.search(statement)):
        return f"{wait.server}{database[1]}"
    tables = set(_TABLE.findall(statement))
    return f"table {min(tables)} of {wait.server}" if len(tables) == 1 else str(wait.server)


def _text_of(wait: Wait) -> str:
    start = wait.statement[:_STATEMENT_MAX]
    return start.decode(errors="replace") if isinstance(start, bytes) else start
