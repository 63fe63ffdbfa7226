"""An event with 100,000 gene IDs reaches its process whole."""

import json
from contextlib import closing

import pytest

from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.event import Events, Rejected, Settings, State
from lockd.workflows.event.checks import validate
from lockd.workflows.event.ehive import read_state
from lockd.workflows.jobs import Database, Jobs
from tests.support.tiers import mostly_long
from tests.workflows.event.hives import write_lookups
from tests.workflows.event.progress import is_now
from tests.workflows.jobs.empty import empty_database

pytestmark = pytest.mark.slow

GENES = [f"ENSMUSG{number:011}.12" for number in range(100_000)]
AS_TEXTS = [" ".join(GENES[start : start + 100]) for start in range(0, len(GENES), 100)]
"""These have about the same size, and take far less time to check."""

EITHER_FORM = pytest.mark.parametrize("genes", mostly_long([AS_TEXTS, GENES]), ids=["as texts", "as a list"])


def test_event_has_room_for_100000_ids_of_25_characters():
    assert validate({"type": "new", "genome": "mus_musculus", "genes": ["x" * 25] * 100_000})


@EITHER_FORM
def test_command_gets_a_large_event_on_standard_input_and_a_notice_in_the_variable(
    tmp_path, jobs, lockd_client, serve, genes
):
    command = ["sh", "-c", f'cat > {tmp_path}/received; echo "$EVENT"']
    (tmp_path / "types").write_text(json.dumps({"new": ["copy"]}))
    (tmp_path / "processes").write_text(json.dumps({"copy": {"command": command}}))
    settings = Settings.of({"event_lookup": tmp_path / "types", "process_lookup": tmp_path / "processes"})
    events = Events(settings, jobs, lockd_client)
    serve(events)
    event = {"type": "new", "genome": "mus_musculus", "genes": genes}
    (job,) = events.submit(event)
    assert "read it from standard input" in str(is_now(events, job, State.COMPLETE).output)
    assert json.loads((tmp_path / "received").read_text()) == event


@EITHER_FORM
def test_ehive_job_gets_a_large_event_once_its_pipeline_can_store_it(tmp_path, either_hive, jobs, lockd_client, genes):
    events = Events(write_lookups(tmp_path, either_hive), jobs, lockd_client)
    event = {"type": "assembled", "genome": "mus_musculus", "genes": genes}
    if either_hive.address.engine == "mysql":
        with pytest.raises(Rejected, match="analysis_data is 65535") as refused:
            events.submit(event)
        assert either_hive.jobs() == {}
        either_hive.execute(str(refused.value).partition("run there: ")[2])
    (job,) = events.submit(event)
    assert read_state(either_hive.address, int(job.id)).input["event"]["genes"] == genes


@pytest.fixture
def small_packets(mariadb):
    """Yields the URI of an empty database, whose server takes packets of 1 MiB from new connections."""
    with open_session(mariadb) as execute, empty_database(mariadb.uri) as uri:
        execute("SET GLOBAL max_allowed_packet = 1048576")
        yield uri
        execute("SET GLOBAL max_allowed_packet = @@SESSION.max_allowed_packet")


def test_event_too_large_for_the_job_database_is_refused_with_its_limit(settings, hive, lockd_client, small_packets):
    with closing(Database(small_packets)) as database:
        events = Events(settings, Jobs(database), lockd_client)
        with pytest.raises(Rejected, match="max_allowed_packet is 1048576"):
            events.submit({"type": "mixed", "genome": "mus_musculus", "genes": AS_TEXTS})
        assert events.jobs.list().jobs == ()
    assert hive.jobs() == {}
