"""Checks how concurrent transactions interact through SqlFence on SQLite, PostgreSQL and MariaDB."""

import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from sqlalchemy import Column, Integer, MetaData, Table, create_engine, event, inspect, select
from sqlalchemy.engine import Connection, Engine, make_url
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.orm import Session, registry, scoped_session, sessionmaker
from sqlalchemy.pool import NullPool

from lockd_client import InvalidArgument
from lockd_client.fence import StaleToken
from lockd_client.fence.sql import SqlFence, SqlMarks
from tests.client.fence.resources import FENCE, METADATA, WRITTEN, wait_until_one_waits
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S, eventually

_numbers = count()


@pytest.fixture
def name() -> str:
    """Returns a lock name that no earlier test has used."""
    return f"lock {next(_numbers)}"


def engine_of(url: str, **options: Any) -> Engine:
    engine = create_engine(url, poolclass=NullPool, future=True, **options)
    METADATA.create_all(engine)
    return engine


@pytest.fixture
def engine(database: str) -> Engine:
    return engine_of(database)


@pytest.fixture
def shared_engine(server: str) -> Engine:
    """Provides an engine for a database server that supports concurrent writers."""
    return engine_of(server)


def check(engine: Engine, name: str, token: int, **options: Any) -> None:
    with engine.begin() as connection:
        FENCE.check(connection, name, token, **options)


def highest(engine: Engine, name: str) -> int:
    """Returns a lock's mark, as reported by the rejection of the lowest token."""
    with engine.connect() as connection, pytest.raises(StaleToken) as refused:
        FENCE.check(connection, name, 1)
    return refused.value.highest


# ---- one after the other


def test_sql_fence_rejects_a_lower_fencing_token_and_reports_the_highest_seen(engine, name):
    check(engine, name, 7)
    with pytest.raises(StaleToken, match=f"{name!r}: token 5, the highest seen is 7.") as refused:
        check(engine, name, 5)
    assert (refused.value.name, refused.value.token, refused.value.highest) == (name, 5, 7)
    assert highest(engine, name) == 7


def test_sql_fence_accepts_an_equal_or_higher_fencing_token(engine, name):
    for token in (3, 3, 4, 2**53 - 1, 2**53 - 1):
        check(engine, name, token)
    assert highest(engine, name) == 2**53 - 1


def test_sql_fencing_token_check_distinguishes_nearly_identical_lock_names(engine, name):
    check(engine, name, 9)
    for other in (name.upper(), name + " ", "é" + name, "e\u0301" + name, name + "x" * (512 - len(name))):
        check(engine, other, 2)
        assert highest(engine, other) == 2


def test_sql_fence_checks_but_does_not_record_the_fencing_token_of_a_shared_lock(engine, name):
    check(engine, name, 8, shared=True)
    check(engine, name, 5)
    check(engine, name, 9, shared=True)
    check(engine, name, 6)
    with pytest.raises(StaleToken):
        check(engine, name, 5, shared=True)
    assert highest(engine, name) == 6


def test_rolled_back_transaction_does_not_record_its_fencing_token(engine, name):
    with engine.connect() as connection:
        FENCE.check(connection, name, 7)
        connection.rollback()
    check(engine, name, 5)


def test_transaction_stays_usable_after_a_stale_token(engine, name):
    check(engine, name, 7)
    with engine.begin() as connection:
        with pytest.raises(StaleToken):
            FENCE.check(connection, name, 5)
        FENCE.check(connection, name, 8)
    assert highest(engine, name) == 8


@pytest.mark.parametrize("token", [0, -1, 2**53, True, 1.0, "5", None])
def test_sql_fence_rejects_an_invalid_fencing_token(engine, name, token):
    with engine.begin() as connection, pytest.raises(InvalidArgument, match="a number from 1 to 9007199254740991"):
        FENCE.check(connection, name, token)


@pytest.mark.parametrize("bad", ["", "x" * 513, "é" * 257, "a\0b", "a\n", "\udcff"])
def test_sql_fencing_token_check_rejects_an_invalid_lock_name(engine, bad):
    with engine.begin() as connection, pytest.raises(InvalidArgument, match="name is"):
        FENCE.check(connection, bad, 1)


# ---- the ways in


@dataclass
class Report:
    id: int
    token: int


ORM = registry()
REPORTS = Table(
    "report", ORM.metadata, Column("id", Integer, primary_key=True, autoincrement=False), Column("token", Integer)
)
ORM.map_imperatively(Report, REPORTS)
MAPPED = SqlFence(ORM.metadata, table="report_fence")


def test_stale_fencing_token_rolls_back_the_writes_of_an_orm_session(engine, name):
    ORM.metadata.create_all(engine)
    number = next(_numbers)
    with Session(engine) as session, session.begin():
        MAPPED.check(session, name, 7)
        session.add(Report(id=number, token=7))
    stale = scoped_session(sessionmaker(engine))
    with pytest.raises(StaleToken), stale.begin():
        stale.query(Report).filter_by(id=number).one().token = 5
        MAPPED.check(stale, name, 5)
    stale.remove()
    with Session(engine) as session:
        assert session.query(Report).filter_by(id=number).one().token == 7


def test_multi_database_session_uses_the_engine_bound_to_the_fence_table(engine, name):
    elsewhere = create_engine("sqlite://")
    with Session(binds={Report: elsewhere, FENCE.table: engine}) as session, session.begin():
        FENCE.check(session, name, 7)
    assert highest(engine, name) == 7


def test_fence_table_uses_the_given_metadata_name_and_schema():
    metadata = MetaData()
    fence = SqlFence(metadata, table="marks", schema="ops")
    assert metadata.tables["ops.marks"] is fence.table
    assert [column.name for column in fence.table.primary_key] == ["name"]


def test_fencing_token_table_gets_its_own_sqlalchemy_metadata_by_default(tmp_path):
    fence, engine = SqlFence(), create_engine(f"sqlite:///{tmp_path}/own.db", poolclass=NullPool)
    fence.metadata.create_all(engine)
    assert inspect(engine).get_table_names() == ["lockd_fence"]


def test_sql_fencing_token_store_runs_each_check_in_its_own_transaction(engine, name):
    marks = SqlMarks(engine, FENCE)
    marks.check(name, 7)
    marks.check(name, 8, shared=True)
    with pytest.raises(StaleToken):
        marks.check(name, 5)


@pytest.mark.parametrize("of_engine", [True, False])
def test_fencing_token_check_rejects_an_autocommit_connection(database, name, of_engine):
    engine = engine_of(database, **({"isolation_level": "AUTOCOMMIT"} if of_engine else {}))
    options = {} if of_engine else {"isolation_level": "AUTOCOMMIT"}
    with (
        engine.connect().execution_options(**options) as connection,
        pytest.raises(InvalidArgument, match="AUTOCOMMIT"),
    ):
        FENCE.check(connection, name, 7)


OWN_AUTOCOMMIT = {
    "sqlite": {"isolation_level": None},
    "postgresql": {"autocommit": True},
    "mysql": {"autocommit": True},
}


def engine_in_autocommit(url: str) -> Engine:
    """Returns an engine whose driver is in autocommit mode without SQLAlchemy's knowledge."""
    return engine_of(url, connect_args=OWN_AUTOCOMMIT[make_url(url).get_backend_name()])


def test_fencing_token_check_rejects_driver_level_autocommit_and_records_no_token(database, name):
    engine = engine_in_autocommit(database)
    for connect in (engine.begin, engine.connect):
        with connect() as connection, pytest.raises(InvalidArgument, match="AUTOCOMMIT"):
            FENCE.check(connection, name, 7)
    with Session(engine) as session, pytest.raises(InvalidArgument, match="AUTOCOMMIT"):
        FENCE.check(session, name, 7)
    check(engine_of(database), name, 5)


def test_sql_fencing_token_check_works_in_an_explicit_transaction_on_an_autocommit_connection(database, name):
    """SQLAlchemy's documentation recommends this setup for SQLite."""
    engine = engine_in_autocommit(database)
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with engine.connect() as connection:
        FENCE.check(connection, name, 7)
        connection.exec_driver_sql("ROLLBACK")
    check(engine_of(database), name, 5)


def test_fencing_token_checked_outside_an_explicit_transaction_is_not_committed(database, engine, name):
    """SQLAlchemy 2 begins a transaction implicitly. By default, 1.4 commits each statement, so the fence refuses."""
    default_engine = create_engine(database, poolclass=NullPool)
    with default_engine.begin() as connection:
        FENCE.check(connection, name, 5)
    with default_engine.connect() as connection, suppress(InvalidArgument):
        FENCE.check(connection, name, 7)
    assert highest(engine, name) == 5


def test_fencing_token_check_rejects_an_unsupported_sql_dialect(name):
    class Stranger:
        name = "oracle"

    engine = create_engine("sqlite://", poolclass=NullPool)
    with engine.connect() as connection:
        connection.dialect = Stranger()  # type: ignore[assignment]  # there is no Oracle here
        with pytest.raises(InvalidArgument, match="the database is oracle"):
            FENCE.check(connection, name, 7)


def test_connection_of_another_library_is_rejected_with_a_pointer_to_plain_sql(sqlite, name):
    with closing(sqlite3.connect(":memory:")) as driver:
        for other in (driver, driver.cursor(), engine_of(sqlite)):
            with pytest.raises(InvalidArgument, match=r"must be a SQLAlchemy Connection .*fencing\.md#in-plain-sql"):
                FENCE.check(other, name, 7)  # type: ignore[arg-type]  # the mistake under test


def test_wrapper_that_only_forwards_connection_is_fenced_like_its_session(sqlite, name):
    with Session(engine_of(sqlite)) as session:
        wrapper: Any = SimpleNamespace(connection=session.connection)
        FENCE.check(wrapper, name, 7)
        with pytest.raises(StaleToken):
            FENCE.check(wrapper, name, 6)


@pytest.mark.slow
def test_without_sqlalchemy_the_error_names_the_extra():
    program = "import sys; sys.modules['sqlalchemy'] = None; import lockd_client.fence.sql"
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, cwd=ROOT, check=False)
    assert "-m pip install 'sqlalchemy>=" in run.stderr.splitlines()[-1]


# ---- at the same time


@contextmanager
def in_a_thread(work: Callable[[], None]) -> Iterator[Future[None]]:
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit(work)


@pytest.mark.parametrize("before", [None, 1], ids=["first insertion", "present row"])
def test_concurrent_transaction_with_a_lower_token_waits_and_is_rejected(shared_engine, name, before):
    if before:
        check(shared_engine, name, before)
    with shared_engine.connect() as fresh:
        FENCE.check(fresh, name, 7)
        with in_a_thread(lambda: check(shared_engine, name, 5)) as stale:
            wait_until_one_waits(shared_engine)
            fresh.commit()
            with pytest.raises(StaleToken):
                stale.result(TIMEOUT_S)


@pytest.mark.parametrize("before", [None, 1], ids=["first insertion", "present row"])
def test_concurrent_transaction_with_a_higher_token_waits_for_the_commit(shared_engine, name, before):
    if before:
        check(shared_engine, name, before)
    with shared_engine.connect() as early:
        FENCE.check(early, name, 5)
        with in_a_thread(lambda: check(shared_engine, name, 7)) as late:
            wait_until_one_waits(shared_engine)
            assert not late.done()
            early.commit()
            late.result(TIMEOUT_S)
    assert highest(shared_engine, name) == 7


def test_open_transaction_of_a_semaphore_slot_blocks_fencing_checks_of_that_slot_only(shared_engine, name):
    with shared_engine.connect() as stale:
        FENCE.check(stale, name, 5, slot=0)
        check(shared_engine, name, 6, slot=1)
        with in_a_thread(lambda: check(shared_engine, name, 7, slot=0)) as successor:
            wait_until_one_waits(shared_engine)
            assert not successor.done()
            stale.commit()
            successor.result(TIMEOUT_S)


MIXES = pytest.mark.parametrize(("first", "second"), [(None, 0), (0, None), (None, 4095), (4095, None)])
LEVELS = pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])


@LEVELS
@pytest.mark.parametrize(("first", "second"), [(None, 0), (0, None)])
@pytest.mark.parametrize("has_rows", [False, True])
def test_older_holder_waits_for_a_newer_one_and_fails_if_only_one_has_a_slot(
    server, name, level, first, second, has_rows
):
    engine = engine_of(server, isolation_level=level)
    for slot in (first, second) if has_rows else ():
        check(engine, name, 1, slot=slot)
    with engine.connect() as fresh:
        FENCE.check(fresh, name, 7, slot=first)
        with in_a_thread(lambda: check(engine, name, 5, slot=second)) as stale:
            wait_until_one_waits(engine)
            fresh.commit()
            assert is_rejection(stale.exception(TIMEOUT_S))


@LEVELS
@MIXES
@pytest.mark.parametrize("has_rows", [False, True])
def test_older_holder_with_an_old_snapshot_fails_if_only_one_holder_has_a_slot(
    server, name, level, first, second, has_rows
):
    engine = engine_of(server, isolation_level=level)
    for slot in (first, second) if has_rows else ():
        check(engine, name, 1, slot=slot)
    with engine.connect() as stale:
        look(stale)
        check(engine, name, 7, slot=first)
        with pytest.raises((StaleToken, DBAPIError)) as refused:
            FENCE.check(stale, name, 5, slot=second)
        assert is_rejection(refused.value)


def test_serializable_transaction_fails_after_a_newer_holder_has_used_a_slot_at_read_committed(postgresql, name):
    """PostgreSQL finds such a conflict by itself only if both transactions are serializable."""
    successor = engine_of(postgresql, isolation_level="READ COMMITTED")
    with engine_of(postgresql, isolation_level="SERIALIZABLE").connect() as stale:
        look(stale)
        check(successor, name, 7, slot=0)
        with pytest.raises(DBAPIError, match="could not serialize"):
            FENCE.check(stale, name, 5)


def is_rejection(error: BaseException | None) -> bool:
    return isinstance(error, StaleToken) or "could not serialize" in str(error)


@MIXES
def test_newer_holder_warns_while_it_waits_for_an_older_ones_transaction(
    shared_engine, name, first, second, monkeypatch, caplog
):
    with shared_engine.connect() as stale:
        FENCE.check(stale, name, 5, slot=first)
        monkeypatch.setattr("lockd_client.fence._waiting.WARN_AFTER_S", 0.01)
        with in_a_thread(lambda: check(shared_engine, name, 7, slot=second)) as successor:
            wait_until_one_waits(shared_engine)
            eventually(lambda: "for another transaction on the table lockd_fence" in caplog.text)
            stale.commit()
            successor.result(TIMEOUT_S)


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_open_exclusive_transaction_does_not_block_checks_of_neighbouring_names(server, name, level):
    engine = engine_of(server, isolation_level=level)
    check(engine, f"{name} d", 1)
    with engine.connect() as connection:
        FENCE.check(connection, f"{name} b", 5)
        for other in "acd":
            check(engine, f"{name} {other}", 2)
    assert [highest(engine, f"{name} {other}") for other in "acd"] == [2, 2, 2]


@LEVELS
def test_exclusive_holder_can_also_check_slots_in_one_transaction(server, name, level):
    engine = engine_of(server, isolation_level=level)
    with engine.begin() as connection:
        for slot in (None, 0, 100, None):
            FENCE.check(connection, name, 5, slot=slot)
    assert highest(engine, name) == 5


def test_sql_fence_rejects_an_exclusive_token_below_a_slot_row_of_an_earlier_release(engine, name):
    key = f"{name}\t3"
    with engine.begin() as connection:
        stored = key.encode() if engine.dialect.name == "mysql" else key
        connection.execute(FENCE.table.insert().values(name=stored, token=9))
    assert highest(engine, name) == 9


def test_blocked_transaction_with_a_lower_fencing_token_succeeds_if_the_higher_one_rolls_back(shared_engine, name):
    with shared_engine.connect() as fresh:
        FENCE.check(fresh, name, 7)
        with in_a_thread(lambda: check(shared_engine, name, 5)) as stale:
            wait_until_one_waits(shared_engine)
            fresh.rollback()
            stale.result(TIMEOUT_S)
    assert highest(shared_engine, name) == 5


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_transaction_with_an_old_snapshot_rejects_a_stale_fencing_token_at_any_isolation_level(server, name, level):
    engine = engine_of(server, isolation_level=level)
    with engine.connect() as stale:
        look(stale)
        check(engine, name, 7)
        with pytest.raises((StaleToken, DBAPIError)) as refused:
            FENCE.check(stale, name, 5)
        if level == "READ COMMITTED" or engine.dialect.name == "mysql":
            assert refused.type is StaleToken
    assert highest(engine, name) == 7


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_concurrent_transaction_with_a_stale_fencing_token_fails_at_repeatable_read_and_above(server, name, level):
    engine = engine_of(server, isolation_level=level)
    with engine.connect() as fresh:
        FENCE.check(fresh, name, 7)
        with in_a_thread(lambda: check(engine, name, 5)) as stale:
            wait_until_one_waits(engine)
            fresh.commit()
            with pytest.raises((StaleToken, DBAPIError)):
                stale.result(TIMEOUT_S)
    assert highest(engine, name) == 7


def look(connection: Connection) -> None:
    """Reads the data and the marks, which fixes the transaction's snapshot of both."""
    connection.execute(select(WRITTEN)).all()


def test_sqlite_blocks_other_writers_between_a_fencing_token_check_and_its_commit(sqlite, name):
    engine = engine_of(sqlite, connect_args={"timeout": 0})
    with engine.connect() as fresh:
        FENCE.check(fresh, name, 7)
        with pytest.raises(OperationalError, match="database is locked"):
            check(engine, name, 5)
        fresh.commit()
    with pytest.raises(StaleToken):
        check(engine, name, 5)
