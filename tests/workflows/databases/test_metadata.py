"""Tests what is recorded about handed-over databases, and which events and drops result from it."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from sqlalchemy import text

from lockd.workflows.databases import Address, connected, drop, metadata
from tests.workflows.databases.making import make_empty


@pytest.fixture(params=["sqlite", "mariadb"])
def store(request: pytest.FixtureRequest, tmp_path: Path, new_name: Callable[[], str]) -> Address:
    if request.param == "sqlite":
        return Address.of(f"sqlite:///{tmp_path}/metadata.db")
    server: Address = request.getfixturevalue("mariadb")
    return make_empty(server.with_name(new_name()))


@pytest.fixture
def handed_over(tmp_path: Path) -> Callable[..., Address]:
    """Returns a function that creates a database with the given species on the staging server."""
    folder = tmp_path / "staging"
    folder.mkdir()

    def make(name: str, *species: tuple[str, str, str]) -> Address:
        address = Address.of(f"sqlite:///{folder}/{name}.db")
        drop(address)
        with connected(make_empty(address), write=True) as connection:
            connection.execute(
                text("CREATE TABLE meta (meta_id INTEGER PRIMARY KEY, species_id INT, meta_key TEXT, meta_value TEXT)")
            )
            rows: list[tuple[int | None, str, str]] = [(None, "schema_version", "100")]
            for id, (name, assembly, genebuild) in enumerate(species, 1):
                rows += [(id, "species.production_name", name), (id, "species.division", "EnsemblPlants")]
                rows += [(id, "assembly.default", assembly), (id, "genebuild.last_geneset_update", genebuild)]
            query = text("INSERT INTO meta (species_id, meta_key, meta_value) VALUES (:id, :key, :value)")
            connection.execute(query, [dict(zip(("id", "key", "value"), row, strict=True)) for row in rows])
        return address

    return make


def kinds(loaded: metadata.Loaded) -> list[tuple[str, str]]:
    return [(event["type"], event["genome"]) for event in loaded.events]


@pytest.mark.slow
def test_metadata_load_emits_events_for_new_genome_data(store: Address, handed_over: Callable[..., Address]) -> None:
    def load(token: str, assembly: str, genebuild: str) -> list[tuple[str, str]]:
        database = handed_over("zea_mays_core_100_7", ("zea_mays", assembly, genebuild))
        return kinds(metadata.load(store, database, token=token, release=100))

    first = [("new_genome", "zea_mays"), ("new_assembly", "zea_mays")]
    assert load("a", "B73", "2020-01") == first
    assert load("a", "B73", "2020-01") == first, "the same handover again"
    assert load("b", "B73", "2020-01") == [("other", "zea_mays")]
    assert load("c", "B73", "2020-02") == [("new_genebuild", "zea_mays")]
    assert load("d", "B74", "2020-03") == [("new_assembly", "zea_mays")]
    metadata.withdraw(store, "d")
    metadata.withdraw(store, "d")
    assert load("e", "B74", "2020-03") == [("new_assembly", "zea_mays")], "what d had loaded never stayed"


def test_metadata_load_of_a_multi_species_database_emits_events_for_each_species(
    store: Address, handed_over: Callable[..., Address]
) -> None:
    name = "bacteria_0_collection_core_47_100_1"
    metadata.load(store, handed_over(name, ("e_coli", "1", "1"), ("b_subtilis", "1", "1")), token="a", release=100)
    database = handed_over(name, ("e_coli", "1", "2"), ("b_subtilis", "1", "1"), ("s_aureus", "1", "1"))
    loaded = metadata.load(store, database, token="b", release=100, contact="ada@example.org", comment="ü")
    assert kinds(loaded) == [
        ("other", "b_subtilis"),
        ("new_genebuild", "e_coli"),
        ("new_genome", "s_aureus"),
        ("new_assembly", "s_aureus"),
    ]
    assert loaded.events[0] == {"type": "other", "genome": "b_subtilis", "database": name, "release": 100}


@pytest.mark.parametrize(
    ("name", "genome"),
    [("zea_mays_variation_100_7", "zea_mays"), ("ensembl_compara_plants_47_100", "ensembl_compara_plants")],
)
def test_loading_metadata_of_an_ensembl_variation_or_compara_database_emits_event_type_other(
    store: Address, handed_over: Callable[..., Address], name: str, genome: str
) -> None:
    assert kinds(metadata.load(store, handed_over(name), token="a", release=100)) == [("other", genome)]


def test_metadata_load_accepts_a_database_copy_with_a_nonstandard_name(
    store: Address, handed_over: Callable[..., Address]
) -> None:
    source = handed_over("zea_mays_core_100_7")
    loaded = metadata.load(store, handed_over("zea_mays_core_100_7_staged"), token="a", release=100, source=source)
    assert kinds(loaded) == [("new_genome", "zea_mays"), ("new_assembly", "zea_mays")]


@pytest.mark.slow
def test_database_of_a_new_genome_assembly_supersedes_the_previous_one_of_its_ensembl_release(
    store: Address, handed_over: Callable[..., Address]
) -> None:
    for name in ("x_core_99_7", "x_core_100_7", "x_variation_100_7", "xy_core_100_7"):
        assert metadata.load(store, handed_over(name), token=name, release=int(name.split("_")[2])).supersedes == []
    former, new = handed_over("x_core_100_7"), handed_over("x_core_100_8")
    assert metadata.load(store, new, token="new", release=100).supersedes == ["x_core_100_7"]
    metadata.load(store, former, token="again", release=100)
    assert metadata.superseded(store, new) == [], "the other was handed over anew"
    assert metadata.superseded(store, former) == ["x_core_100_8"]
    metadata.forget(store, new)
    assert metadata.superseded(store, former) == []
    assert metadata.superseded(store, new) == []


def test_metadata_load_is_recorded_in_the_lockd_loads_table(
    store: Address, handed_over: Callable[..., Address]
) -> None:
    database = handed_over("zea_mays_core_100_7", ("zea_mays", "7", "1"))
    source = Address.of("mysql://u:S3cret@db1/zea_mays_core_100_7")
    metadata.load(store, database, token="a", release=100, contact="ada@example.org", comment="ü", source=source)
    with connected(store) as connection:
        row = dict(connection.execute(text("SELECT * FROM lockd_loads")).mappings().one())
    assert row["loaded"]
    assert (row["name"], row["type"], row["release"]) == (database.name, "core", 100)
    assert (row["division"], row["contact"], row["comment"]) == ("EnsemblPlants", "ada@example.org", "ü")
    assert row["source"] == "mysql://u@db1:3306/zea_mays_core_100_7"


def test_user_with_privileges_only_on_the_earlier_tables_still_loads_metadata(mariadb, new_name, handed_over):
    store = make_empty(mariadb.with_name(new_name()))
    with connected(store, write=True) as connection:
        connection.exec_driver_sql("CREATE OR REPLACE USER earlier_tables@localhost, earlier_tables@'127.0.0.1'")
        for table in ("loads", "genomes", "announcements", "event_contacts"):
            connection.exec_driver_sql(
                f"GRANT ALL ON lockd_{table} TO earlier_tables@localhost, earlier_tables@'127.0.0.1'"
            )
    store = replace(store, user="earlier_tables", password="")
    for genebuild in ("2020-01", "2020-02"):
        database = handed_over("zea_mays_core_100_7", ("zea_mays", "B73", genebuild))
        loaded = metadata.load(store, database, token=genebuild, release=100)
    assert kinds(loaded) == [("new_genebuild", "zea_mays")]
