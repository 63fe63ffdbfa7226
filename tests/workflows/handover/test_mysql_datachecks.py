"""Tests datachecks and dry runs on each supported version of MySQL and MariaDB."""

import threading
from importlib import resources

import pytest

from lockd.workflows.databases import datachecks
from lockd.workflows.handover import Settings, check, dry_run
from tests.workflows.databases.rich import create, rows


@pytest.mark.parametrize("kind", ["mariadb", "mysql57", "mysql8"])
def test_starter_datacheck_finds_the_missing_keys_of_a_latin1_database(request, kind, new_name):
    script = """CREATE TABLE coord_system (species_id INT); INSERT INTO coord_system VALUES (1);
        CREATE TABLE meta (species_id INT, meta_key VARCHAR(40), meta_value VARCHAR(255));
        INSERT INTO meta VALUES (1, 'assembly.name', 'A'), (1, 'species.taxonomy_id', '9');"""
    source = create(request.getfixturevalue(kind).with_name(new_name()), script)
    starter = datachecks.read(str(resources.files("lockd.workflows") / "core_datachecks.yml"))
    [problem] = datachecks.problems(source, [each for each in starter if each.name == "RequiredMetaKeys"], ["core"])
    assert "found 5 offending rows" in problem


def test_datacheck_times_out_on_a_server_without_max_execution_time(mysql57, new_name, monkeypatch):
    monkeypatch.setattr(datachecks, "MAX_EXECUTION_TIME_SINCE", (6,))
    # An interrupted SLEEP() returns 1, which must not count as a result.
    slow = datachecks.Datacheck(name="Slow", expects="it ends", value="SELECT SLEEP(3000)", equals="1", seconds=0.1)
    [problem] = datachecks.problems(create(mysql57.with_name(new_name()), ""), [slow], [])
    assert problem.endswith("the query did not finish within 0.1 s")


def test_handover_dry_run_reports_a_trial_schema_copy_and_leaves_no_database_behind(mariadb, new_name, tmp_path):
    source, settings = create(mariadb.with_name(new_name())), Settings.of({}, tmp_path)
    given = {"src_uri": source.uri, "tgt_uri": source.with_name(new_name()).uri, "contact": "a@b", "comment": "new"}
    before = rows(mariadb, "SHOW DATABASES")
    forecast = dry_run(settings, check(settings, given).spec, threading.Event())
    assert forecast.problems == []
    assert any(note.startswith("The schema was rehearsed") for note in forecast.notes)
    assert rows(mariadb, "SHOW DATABASES") == before
