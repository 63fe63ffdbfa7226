"""Tests submissions of MariaDB databases, whose server may have several names."""

import pytest
from sqlalchemy import text

from lockd.workflows import databases
from lockd.workflows.databases import Address, connected, fingerprint_of
from lockd.workflows.handover import Rejected, Settings, check
from tests.support.eventually import eventually
from tests.workflows.handover import samples


@pytest.fixture
def source(mariadb):
    address = mariadb.with_name("mus_musculus_core_100_39")
    databases.drop(address)
    with connected(mariadb, write=True) as connection:
        connection.execute(text(f"CREATE DATABASE {address.name}"))
    with connected(address, write=True) as connection:
        samples.fill(connection)
    return address


def ask(source: str, folder, staging: Address, **given: str):
    settings = Settings.of({"staging_uri": staging.uri}, folder)
    return check(settings, {"src_uri": source, "contact": "ada@example.org", "comment": "new", **given}).spec


def under_another_name(address: Address) -> str:
    return address.uri.replace("127.0.0.1", "127.1")


def test_handover_rejects_a_target_that_is_the_source_database_under_another_host_name(source, mariadb, tmp_path):
    for uri in (source.uri, under_another_name(source), source.uri.replace("127.0.0.1", "localhost")):
        with pytest.raises(Rejected, match=r"^tgt_uri: mysql://ada@\S+ is the source itself$"):
            ask(uri, tmp_path, mariadb)


def test_host_aliases_are_replaced_by_the_configured_server_name(source, mariadb, tmp_path):
    target = mariadb.with_name("trial")
    spec = ask(under_another_name(source), tmp_path, mariadb, tgt_uri=under_another_name(target))
    assert (spec["src_uri"], spec["tgt_uri"]) == (source.uri, target.uri)


def test_handover_of_a_missing_or_inaccessible_source_database_is_rejected(source, mariadb, tmp_path):
    missing = mariadb.with_name("mus_musculus_core_100_40")
    with pytest.raises(Rejected, match=f"^src_uri: {missing} does not exist$"):
        ask(missing.uri, tmp_path, mariadb)
    wrong = source.uri.replace(source.password, "gu3ss")
    with pytest.raises(Rejected, match="user or password is wrong") as rejected:
        ask(wrong, tmp_path, mariadb)
    assert "gu3ss" not in str(rejected.value)
    closed = f"mysql://ada:gu3ss@127.0.0.1:1/{source.name}"
    with pytest.raises(Rejected, match="^src_uri: mysql://ada@127.0.0.1:1") as rejected:
        ask(closed, tmp_path, mariadb)
    assert "gu3ss" not in str(rejected.value)


def test_source_database_change_is_detected_after_an_update_or_a_dropped_table(source):
    before = fingerprint_of(source)
    assert before == fingerprint_of(source)

    def write() -> bool:
        """Changes the source, and returns whether its state differs from the earlier one."""
        with connected(source, write=True) as connection:
            connection.execute(text("UPDATE gene SET stable_id = CONCAT(stable_id, 'x')"))
        return fingerprint_of(source) != before

    eventually(write)
    before = fingerprint_of(source)
    with connected(source, write=True) as connection:
        connection.execute(text("DROP TABLE gene"))
    assert fingerprint_of(source) != before
