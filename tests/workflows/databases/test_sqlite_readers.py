"""Tests how a SQLite swap and its rollback get past the readers of their target, and when they wait for them."""

import shutil
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path
from types import SimpleNamespace

import pytest

from lockd.workflows.databases import Address, copy, is_swapped_in, replace, restore
from lockd.workflows.databases.sqlite import turns
from lockd.workflows.steps import Stopped
from tests.support.eventually import TIMEOUT_S

TOKEN = "token-a"
ATTEMPT_S = 0.001


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes attempts short, and lets only the pauses between them take time, which is simulated."""
    pauses: list[float] = []
    monkeypatch.setattr(turns, "ATTEMPT_S", ATTEMPT_S)
    monkeypatch.setattr(turns, "time", SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append))


def make(path: Path, content: str, journal: str = "DELETE") -> Address:
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"PRAGMA journal_mode = {journal}; CREATE TABLE t AS SELECT '{content}' AS a")
    return Address.of(f"sqlite:///{path}")


def with_copy(folder: Path, journal: str) -> Address:
    target = make(folder / "t.db", "former", journal)
    copy(make(folder / "s.db", "new"), target, TOKEN)
    return target


@pytest.fixture
def begin_query() -> Iterator[Callable[[Address], sqlite3.Connection]]:
    """Yields a function that starts a read-only transaction. Such a connection never checkpoints."""
    with ExitStack() as stack:

        def begin(database: Address) -> sqlite3.Connection:
            reader = sqlite3.connect(f"file:{database.path}?mode=ro", uri=True, check_same_thread=False)
            stack.callback(reader.close)
            reader.execute("BEGIN")
            reader.execute("SELECT * FROM t").fetchall()
            return reader

        yield begin


def published(target: Address) -> str:
    """Returns the content that a copy of the file alone has."""
    with closing(sqlite3.connect(shutil.copy(target.path, f"{target.path}.published"))) as connection:
        return str(connection.execute("SELECT a FROM t").fetchone()[0])


def after(checks: int, action: Callable[[], object]) -> Callable[[], None]:
    """Returns a `check` that acts once it has been called more often than a swap without readers would."""
    left = iter(range(checks))

    def check() -> None:
        if next(left, None) is None:
            action()

    return check


def stop() -> None:
    raise Stopped


def test_swap_of_a_wal_target_ends_only_once_the_file_has_the_new_content(tmp_path, begin_query):
    target = with_copy(tmp_path, "WAL")
    reader = begin_query(target)
    replace(target, TOKEN, after(20, reader.rollback))
    assert published(target) == "new"


def test_swap_of_a_wal_target_does_not_wait_for_a_reader_of_the_new_content(tmp_path, begin_query):
    target = with_copy(tmp_path, "WAL")
    reader = begin_query(target)
    replace(target, TOKEN, after(20, lambda: (reader.rollback(), begin_query(target))))
    assert published(target) == "new"


def test_rollback_of_a_wal_target_ends_only_once_the_file_has_the_former_content(tmp_path, begin_query):
    target = with_copy(tmp_path, "WAL")
    replace(target, TOKEN)
    restore(target, TOKEN, after(20, begin_query(target).rollback))
    assert published(target) == "former"


@pytest.mark.parametrize("is_reading_on", [True, False])
def test_swap_that_was_stopped_beside_a_reader_is_rolled_back_in_the_file_too(tmp_path, begin_query, is_reading_on):
    target = with_copy(tmp_path, "WAL")
    reader = begin_query(target)
    with pytest.raises(Stopped):
        replace(target, TOKEN, after(20, stop))
    assert not is_swapped_in(target, TOKEN)
    if is_reading_on:
        restore(target, TOKEN, after(20, stop))
    else:
        reader.close()
        with closing(sqlite3.connect(target.path)) as other:
            other.execute("PRAGMA wal_checkpoint")
        assert published(target) == "new"
        restore(target, TOKEN, after(20, begin_query(target).rollback))
    assert begin_query(target).execute("SELECT a FROM t").fetchall() == [("former",)]
    assert published(target) == "former"


def test_swap_still_waits_for_a_short_read_after_an_attempt_has_failed(tmp_path, begin_query, monkeypatch):
    target = with_copy(tmp_path, "DELETE")
    reader = begin_query(target)

    def attempts(_check, _readers):
        yield 0
        ending.start()
        yield TIMEOUT_S

    ending = threading.Timer(0.05, reader.rollback)
    monkeypatch.setattr(turns, "timeouts", attempts)
    replace(target, TOKEN)
    ending.join()
    assert published(target) == "new"


@pytest.mark.linux
def test_attempts_hold_up_nobody_until_the_slow_query_has_ended(tmp_path, begin_query):
    target = make(tmp_path / "t.db", "former")
    begin_query(make(tmp_path / "other.db", "other"))
    reader = begin_query(target)
    timeouts = turns.timeouts(lambda: None, lambda: turns.readers_of(target.path))
    assert list(islice(timeouts, 20)) == [ATTEMPT_S] + [0] * 19
    reader.rollback()
    assert next(timeouts) == ATTEMPT_S


@pytest.mark.parametrize(("readers", "seconds"), [((), turns.UNSEEN_READER_S), (("7",), turns.SEEN_READER_S)])
def test_attempts_that_wait_become_rare_but_never_end(readers, seconds):
    period = round(seconds / turns.PAUSE_S)
    late = islice(turns.timeouts(lambda: None, lambda: frozenset(readers)), 3 * period, 5 * period)
    assert list(late).count(ATTEMPT_S) == 2


def test_attempts_end_when_the_job_is_stopped():
    with pytest.raises(Stopped):
        list(islice(turns.timeouts(stop), 2))


@pytest.mark.linux
def test_writer_is_not_taken_for_a_slow_reader(tmp_path):
    target = make(tmp_path / "t.db", "former")
    with closing(sqlite3.connect(target.path, isolation_level=None)) as writer:
        writer.execute("BEGIN EXCLUSIVE")
        assert turns.readers_of(target.path) == frozenset()
