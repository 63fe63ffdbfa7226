"""A handover rehearses its schema only where the copy itself would report a refusal too late."""

from dataclasses import replace
from unittest.mock import DEFAULT, patch

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql import rehearsal, schema, tables
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.jobs import State
from tests.support import databases
from tests.support.eventually import eventually
from tests.support.ports import free_port
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.handover.stepwise import work


@pytest.fixture
def rehearse():
    with patch.object(rehearsal, "rehearse", wraps=rehearsal.rehearse) as spy:
        yield spy


@pytest.mark.parametrize(("group", "rehearsals"), [("core", 1), ("variation", 0)])
def test_schema_is_rehearsed_only_if_a_datacheck_applies(
    tmp_path, lockd_client, mariadb, new_name, rehearse, group, rehearsals
):
    checks = tmp_path / "checks.yml"
    checks.write_text(f"- {{name: A, expects: nothing, groups: [{group}], no_rows: SELECT 1 FROM gene LIMIT 0}}")
    service = Service(tmp_path, lockd_client, dc_uri=str(checks))
    source = samples.make(mariadb.with_name(new_name()), 3)
    with open_session(source) as execute:

        def drop_a_table(*_arguments):
            execute("DROP TABLE unwanted")  # The fingerprint must not look for it afterwards.
            return DEFAULT

        execute("CREATE TABLE unwanted (id INT)")
        rehearse.side_effect = drop_a_table
        service.submit(source, "h", mariadb.with_name(new_name()))
        job = work(service, "h")
    service.jobs.database.close()
    assert job.state is State.SUCCEEDED
    assert rehearse.call_count == rehearsals


def test_schema_is_rehearsed_for_a_second_target_even_without_datachecks(service, mariadb, new_name, rehearse):
    port = free_port()
    with databases.mariadb(port):
        web = Address.of_location(f"mysql://root@127.0.0.1:{port}/")
        service.settings = replace(service.settings, dispatch={"core": web})
        service.submit(samples.make(mariadb.with_name(new_name()), 3), "h", mariadb.with_name(new_name()))
        assert work(service, "h").state is State.SUCCEEDED
    assert [call.args[0].port for call in rehearse.call_args_list] == [port]


def test_source_definitions_are_read_once_for_the_fingerprint_and_once_for_the_copy(service, mariadb, new_name):
    source = samples.make(mariadb.with_name(new_name()), 3)
    eventually(lambda: schema.write_times(source))  # A source that was written this second is read once more.
    service.submit(source, "h", mariadb.with_name(new_name()))
    with patch.object(schema, "read_tables", wraps=tables.read_tables) as read:
        assert work(service, "h").state is State.SUCCEEDED
    assert read.call_count == 2
