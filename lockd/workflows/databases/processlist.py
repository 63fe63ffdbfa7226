"""Reads what the connections of a MySQL or MariaDB server are doing, and decides which of them may be killed."""

import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

_NEEDS_SPACE = re.compile(r"(?:free|disk) space", re.IGNORECASE)
_NEEDS_LOCK = re.compile(r"Waiting for .*(?:lock|flush)|User lock|Locked", re.IGNORECASE)


class Process(NamedTuple):
    """One connection of a server. `statement` has only the first 100 characters, and is empty if it is idle."""

    id: int
    database: str
    seconds: int
    state: str
    statement: str

    @property
    def needs_space(self) -> bool:
        """Whether the server says that it waits for disk space. MySQL 5.7 waits without saying so."""
        return _NEEDS_SPACE.search(self.state) is not None

    @property
    def needs_lock(self) -> bool:
        return _NEEDS_LOCK.match(self.state) is not None

    @property
    def is_safe_to_kill(self) -> bool:
        """Whether the statement can be killed without putting the server at risk.

        If a write to a MyISAM table is killed while the disk is full, MariaDB crashes when it next closes that table,
        even after space has been freed. An INSERT can reach that state at any moment, and is otherwise short.
        """
        return self.needs_lock or not (self.needs_space or self.statement.startswith("INSERT"))


def processes(execute: Callable[[str], Sequence[Sequence[Any]]]) -> dict[int, Process]:
    """Returns the connections that the user may see, by their ids.

    On MySQL 8, information_schema.PROCESSLIST needs a temporary table, so it cannot be read while the disk is full.
    """
    found = (
        Process(int(id), _text(database), int(seconds or 0), _text(state), _text(statement))
        for id, _user, _host, database, _command, seconds, state, statement, *_ in execute("SHOW PROCESSLIST")
    )
    return {process.id: process for process in found}


def _text(value: str | bytes | None) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else value or ""
