"""Tests copying a database and swapping it in, as far as SQLite and MariaDB behave alike."""

from collections.abc import Callable
from pathlib import Path

import pytest
from sqlalchemy import text

from lockd.workflows.databases import (
    Address,
    connected,
    copy,
    drop,
    exists,
    finalize,
    is_swapped_in,
    meta,
    replace,
    restore,
    restore_all,
    scratch,
)
from lockd.workflows.databases.heartbeat import Activity, Progress
from lockd.workflows.steps import Failed, TryAgain
from tests.workflows.databases.making import make_empty

TOKEN, OTHER = "token-a", "token-b"


def make(address: Address, version: str) -> Address:
    """Creates a database that is identified by this version in its `meta` table."""
    with connected(make_empty(address), write=True) as connection:
        connection.execute(text("CREATE TABLE meta (meta_id INTEGER PRIMARY KEY, meta_key TEXT, meta_value TEXT)"))
        connection.execute(text("INSERT INTO meta VALUES (1, 'version', :version)"), {"version": version})
    return address


def version(address: Address) -> str | None:
    return meta(address, "version")[0] if exists(address) else None


@pytest.fixture(params=["sqlite", "mariadb"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Address:
    if request.param == "sqlite":
        return Address.of_location(f"sqlite:///{tmp_path}")
    server: Address = request.getfixturevalue("mariadb")
    return server


@pytest.fixture
def source(place: Address, new_name: Callable[[], str]) -> Address:
    return make(place.with_name(new_name()), "new")


@pytest.fixture(params=["former", None])
def former(request: pytest.FixtureRequest) -> str | None:
    """Provides the version of the target before the copy, or None if the target does not exist."""
    content: str | None = request.param
    return content


@pytest.fixture
def target(place: Address, new_name: Callable[[], str], former: str | None) -> Address:
    address = place.with_name(new_name())
    return make(address, former) if former else address


def left_beside(target: Address) -> list[str]:
    if target.engine == "sqlite":
        return [path.name for path in Path(target.path).parent.iterdir() if "lockd" in path.name]
    with connected(target.location) as connection:
        names = connection.scalars(text("SELECT SCHEMA_NAME FROM information_schema.SCHEMATA"))
        return [name for name in names if name.startswith(target.name + "_")]


def test_swapping_in_a_database_copy_replaces_the_target_and_leaves_no_temporary_data(
    source: Address, target: Address, former: str | None
) -> None:
    copy(source, target, TOKEN)
    assert version(target) == former, "it is as before"
    assert not is_swapped_in(target, TOKEN)
    replace(target, TOKEN)
    replace(target, TOKEN)
    assert is_swapped_in(target, TOKEN)
    assert version(target) == "new"
    finalize(target, TOKEN)
    finalize(target, TOKEN)
    assert version(target) == "new"
    assert version(source) == "new"
    assert not left_beside(target)


def test_rolling_back_a_database_replacement_restores_the_target_and_is_idempotent(
    source: Address, target: Address, former: str | None
) -> None:
    restore(target, TOKEN)
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    restore(target, TOKEN)
    restore(target, TOKEN)
    assert version(target) == former
    assert not is_swapped_in(target, TOKEN)
    assert not left_beside(target)


def test_rollback_before_the_target_is_replaced_discards_the_database_copy(
    source: Address, target: Address, former: str | None
) -> None:
    copy(source, target, TOKEN)
    restore(target, TOKEN)
    assert version(target) == former
    assert not left_beside(target)
    with pytest.raises(TryAgain, match="no copy"):
        replace(target, TOKEN)


def test_new_database_copy_rolls_back_an_unfinalized_replacement_of_its_target(
    source: Address, target: Address, former: str | None
) -> None:
    copy(source, target, TOKEN)
    replace(target, TOKEN)
    copy(source, target, OTHER)
    assert version(target) == former
    assert not is_swapped_in(target, TOKEN)
    replace(target, OTHER)
    assert version(target) == "new"
    restore_all(target)
    assert version(target) == former
    assert not left_beside(target)


def test_database_replace_restore_and_finalize_change_nothing_if_the_check_callback_raises(
    source: Address, target: Address, former: str | None
) -> None:
    def refuse() -> None:
        raise RuntimeError("lost")

    copy(source, target, TOKEN)
    with pytest.raises(RuntimeError, match="lost"):
        replace(target, TOKEN, refuse)
    assert version(target) == former
    replace(target, TOKEN)
    for act in (restore, finalize):
        with pytest.raises(RuntimeError, match="lost"):
            act(target, TOKEN, refuse)
        assert version(target) == "new"
    restore(target, TOKEN)
    assert version(target) == former


def test_scratch_database_filled_by_another_program_can_replace_the_target(source: Address, target: Address) -> None:
    make(scratch(target, TOKEN), "by another service")
    replace(target, TOKEN)
    assert version(target) == "by another service"
    finalize(target, TOKEN)
    assert not left_beside(target)


def test_copy_refuses_an_invalid_source_or_target(source: Address, target: Address, tmp_path: Path) -> None:
    with pytest.raises(Failed, match="the same database"):
        copy(source, source, TOKEN)
    other = "mysql://db1/x" if source.engine == "sqlite" else f"sqlite:///{tmp_path}/x.db"
    with pytest.raises(Failed, match="both must be MySQL, or both SQLite"):
        copy(source, Address.of(other), TOKEN)
    drop(source)
    with pytest.raises(Failed, match="no such"):
        copy(source, target, TOKEN)


@pytest.mark.slow
@pytest.mark.parametrize("former", [None], indirect=True)
def test_database_copy_reports_monotonic_progress_up_to_completion(source: Address, target: Address) -> None:
    reported: list[Progress] = []
    checks: list[None] = []
    with connected(source, write=True) as connection:
        connection.execute(text("CREATE TABLE rows_ (id INTEGER PRIMARY KEY, what TEXT)"))
        rows = [{"id": n, "what": "x" * 1000} for n in range(10_000)]
        connection.execute(text("INSERT INTO rows_ VALUES (:id, :what)"), rows)
    copy(source, target, TOKEN, check=lambda: checks.append(None), on_progress=reported.append, every=0)
    assert checks
    shares = [each.done / each.total for each in reported if each.activity is Activity.ROWS and each.total]
    assert shares == sorted(shares)
    assert shares[-1] == 1.0
    assert all(0 <= share <= 1 for share in shares)
    restore(target, TOKEN)
