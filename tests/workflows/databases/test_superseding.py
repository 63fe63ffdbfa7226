"""Tests which databases count as superseded, since a handover drops those."""

import pytest

from lockd.workflows.databases import Address, announcements, metadata
from lockd.workflows.databases.announcements import Announcement
from tests.workflows.databases.making import make_empty
from tests.workflows.handover import samples

OLD, NEW = "fungi_collection_core_100_1", "fungi_collection_core_100_2"


@pytest.fixture
def store(tmp_path):
    return Address.of(f"sqlite:///{tmp_path}/metadata.db")


@pytest.fixture
def load(tmp_path, store):
    """Returns a function that creates a database, and records its handover with its path as the token."""

    def load(path, species=("yeast",), source=None, release=100):
        file = tmp_path / f"{path}.db"
        database = samples.sqlite(file)
        samples.execute(file, "ALTER TABLE meta ADD species_id INTEGER")
        for id, name in enumerate(species, 1):
            samples.execute(file, f"INSERT INTO meta VALUES (NULL, 'species.production_name', '{name}', {id})")
        metadata.load(store, database, token=path, release=release, source=database.with_name(source or database.name))
        return database

    return load


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "is_superseded", "is_rival"),
    [
        ({}, {}, True, True),
        ({}, {"species": ["yeast", "mould"]}, True, True),
        ({"species": ["yeast", "mould"]}, {}, False, True),
        ({"species": ["mould"]}, {}, False, False),
        ({"release": 99}, {}, False, False),
        ({"source": "fungi_collection_core_100_7"}, {}, False, False),
    ],
)
def test_database_supersedes_an_earlier_one_of_its_release_whose_species_it_has(
    store, load, old, new, is_superseded, is_rival
):
    earlier = load(OLD, **old)
    later = load(NEW, **new)
    assert metadata.superseded(store, later) == [OLD] * is_superseded
    assert metadata.would_supersede(store, later, later, 100) == [OLD] * is_superseded
    assert metadata.other_assemblies(store, later, later, 100) == [OLD] * is_rival
    assert metadata.superseded(store, earlier) == []


def test_renamed_copy_supersedes_nothing(store, load):
    source = load(OLD)
    renamed = load(NEW, source=OLD)
    assert metadata.superseded(store, renamed) == []
    assert metadata.would_supersede(store, renamed, source, 100) == []


@pytest.mark.slow
def test_only_the_latest_recorded_handover_of_a_database_supersedes(store, load):
    load(OLD)
    new = load(NEW)
    assert metadata.superseded(store, new, token="an earlier one") == []
    metadata.withdraw(store, NEW)
    assert metadata.superseded(store, new) == []


@pytest.mark.slow
def test_forgetting_a_database_affects_no_other_name_or_folder(store, load):
    old = load(OLD)
    new = load(NEW)
    assert metadata.place_since(store, NEW, NEW) is None
    elsewhere = load(f"web/{OLD}")
    assert metadata.place_since(store, OLD, NEW) == elsewhere.location.resource
    metadata.forget(store, elsewhere)
    assert metadata.place_since(store, OLD, NEW) is None
    assert metadata.superseded(store, new) == [OLD]
    metadata.forget(store, old)
    assert metadata.superseded(store, new) == []


@pytest.mark.slow
def test_handover_that_reuses_an_id_keeps_the_unsent_events_of_its_predecessor(store, tmp_path):
    def hand_over(assembly):
        database = samples.sqlite(tmp_path / f"{samples.CORE}.db", assembly__default=assembly)
        metadata.load(store, database, token="job", release=100, source=database, content=assembly)
        return announcements.take_over(store, "job", Announcement(assembly, [], []), database, database)

    first = hand_over("one")
    announcements.abandon(store, "job", first)
    metadata.withdraw(store, "job")
    second = hand_over("two")
    assert [event.type for event in second.events] == ["new_genome", "new_assembly"]
    assert second.events[0] == first.events[0]
    assert second.events[1].event_id not in {event.event_id for event in first.events}


def test_records_in_mariadb_keep_folders_apart_whose_names_differ_only_in_case(mariadb, new_name, tmp_path):
    store = make_empty(mariadb.with_name(new_name()))
    old = samples.sqlite(tmp_path / "STAGING" / f"{OLD}.db")
    new = samples.sqlite(tmp_path / "staging" / f"{NEW}.db")
    metadata.load(store, old, token="old", release=100)
    assert metadata.load(store, new, token="new", release=100).supersedes == []
