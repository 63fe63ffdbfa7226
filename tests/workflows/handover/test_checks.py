"""Tests which requests are accepted, and the reasons for rejecting others, on SQLite.

test_servers.py covers MariaDB.
"""

import os
from pathlib import Path

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.handover import Rejected, check, locks
from lockd.workflows.handover.checks import build_spec
from lockd.workflows.handover.settings import Settings
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE

CONTACT = {"contact": "ada@example.org", "comment": "new genes"}


@pytest.fixture
def staging(tmp_path: Path) -> Path:
    (tmp_path / "staging").mkdir()
    return tmp_path / "staging"


def settings_of(staging: Path, **values: str) -> Settings:
    return Settings.of({"staging_uri": f"sqlite:///{staging}/", **values}, staging.parent)


def ask(staging: Path, source: Address, settings: dict[str, str] | None = None, **given: object) -> dict[str, object]:
    return build_spec(settings_of(staging, **settings or {}), {"src_uri": source.uri, **CONTACT, **given})


def refusal(staging: Path, source: Address, settings: dict[str, str] | None = None, **given: object) -> str:
    with pytest.raises(Rejected) as rejected:
        ask(staging, source, settings, **given)
    assert str(rejected.value) == f"{rejected.value.field}: {rejected.value.reason}"
    return str(rejected.value)


def test_sqlite_handover_target_defaults_to_the_source_file_name_in_the_staging_folder(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.sqlite3")
    assert ask(staging, source) == {
        "src_uri": source.uri,
        "tgt_uri": f"sqlite:///{staging}/{CORE}.sqlite3",
        **CONTACT,
        "db_type": "core",
        "db_division": "vertebrates",
        "GRCh37": False,
        "required_checks": None,
    }


def test_sqlite_handover_to_a_given_folder_needs_no_settings(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db", schema_version="", species__division="")
    settings = Settings.of({}, tmp_path)
    for folder in (f"sqlite:///{staging}", f"sqlite:///{staging}/"):
        spec = build_spec(settings, {"src_uri": source.uri, "tgt_uri": folder, **CONTACT})
        assert spec["tgt_uri"] == f"sqlite:///{staging}/{CORE}.db"
    with pytest.raises(Rejected, match="^tgt_uri: is missing, and this service has no staging_uri$"):
        build_spec(settings, {"src_uri": source.uri, **CONTACT})


def test_handover_of_a_sqlite_database_to_a_mysql_staging_server_is_refused(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db")
    assert refusal(staging, source, {"staging_uri": "mysql://ada:pw@db1/"}) == (
        f"tgt_uri: is missing, and staging_uri, mysql://ada@db1:3306/, uses another database engine than {source}"
    )


def test_handover_target_name_may_differ_from_the_source_name(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db")
    assert ask(staging, source, tgt_uri=f"sqlite:///{staging}/try.db")["tgt_uri"] == f"sqlite:///{staging}/try.db"


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ({"src_uri": None}, "src_uri: is missing"),
        ({"src_uri": ""}, "src_uri: is missing"),
        ({"src_uri": 5}, "src_uri: must be a string"),
        ({"contact": None}, "contact: is missing"),
        ({"contact": "ada"}, "contact: is not a valid email address"),
        ({"contact": "ada@example.org, bob@example.org"}, "contact: is not a valid email address"),
        ({"comment": None}, "comment: is missing"),
        ({"comment": "  "}, "comment: is empty"),
        ({"comment": "x" * 2001}, "comment: has 2001 characters; the limit is 2000"),
        ({"src_uri": "homo_sapiens_core_100_38"}, "src_uri: it begins with neither mysql:// nor sqlite:///"),
        ({"src_uri": "sqlite:////nowhere/a.db"}, "src_uri: sqlite:////nowhere/a.db does not exist"),
        ({"tgt_uri": "ftp://a/b"}, "tgt_uri: it begins with neither mysql:// nor sqlite:///"),
        ({"tgt_uri": "sqlite:////nowhere/a.db"}, "tgt_uri: there is no folder /nowhere"),
        ({"tgt_uri": "mysql://db1/"}, "tgt_uri: cannot copy to mysql://db1:3306/homo_sapiens_core_100_38 from sqlite:"),
    ],
)
def test_invalid_handover_request_fields_are_rejected_with_the_reason(tmp_path, staging, given, reason):
    source = samples.sqlite(tmp_path / f"{CORE}.db")
    assert refusal(staging, source, **given).startswith(reason)


def test_handover_rejects_a_database_with_the_wrong_name_type_ensembl_release_or_division(tmp_path, staging):
    orders = samples.sqlite(tmp_path / "orders.db")
    assert refusal(staging, orders).startswith("src_uri: orders is not the name of an Ensembl database: SPECIES_")
    core = samples.sqlite(tmp_path / f"{CORE}.db")
    assert refusal(staging, core, {"allowed_database_types": "variation,funcgen"}) == (
        f"src_uri: {CORE} is of type core; this service accepts variation, funcgen"
    )
    assert refusal(staging, core, {"ens_release": "101"}) == (
        f"src_uri: {core} has schema_version 100 in its table meta; the release being handed over is 101"
    )
    assert refusal(staging, core, {"allowed_divisions": "plants, fungi"}) == (
        f"src_uri: {CORE} belongs to the division vertebrates; this service accepts plants, fungi"
    )


def test_handover_takes_the_ensembl_release_number_from_the_database_name_by_default(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db", schema_version="99")
    assert "has schema_version 99 in its table meta; the release being handed over is 100" in refusal(staging, source)


def test_database_without_a_required_meta_key_is_rejected(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db", schema_version="", species__division="")
    assert "has no schema_version in its table meta" in refusal(staging, source, {"ens_release": "100"})
    assert refusal(staging, source, {"allowed_divisions": "plants"}) == (
        f"src_uri: {CORE} has no species.division in {source}; this service accepts plants"
    )


def test_handover_validation_reports_the_first_failed_check(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db", schema_version="99", species__division="EnsemblPlants")
    wrong = {"allowed_database_types": "variation", "ens_release": "100", "allowed_divisions": "vertebrates"}
    nowhere = "sqlite:////nowhere/a.db"
    assert "is of type core" in refusal(staging, source, wrong, tgt_uri=nowhere)
    del wrong["allowed_database_types"]
    assert "has schema_version 99" in refusal(staging, source, wrong, tgt_uri=nowhere)
    wrong["ens_release"] = "99"
    assert "there is no folder" in refusal(staging, source, wrong, tgt_uri=nowhere)
    assert "belongs to the division plants" in refusal(staging, source, wrong)


def test_handover_rejects_a_target_that_is_the_source_database_under_any_path(tmp_path, staging):
    source = samples.sqlite(staging / f"{CORE}.db")
    os.symlink(staging, tmp_path / "link")
    os.link(source.path, tmp_path / "hard.db")
    assert refusal(staging, source) == f"tgt_uri: {source} is the source itself"
    for spelling in (f"{staging}/../staging/{CORE}.db", f"{tmp_path}/link/{CORE}.db", f"{tmp_path}/hard.db"):
        assert refusal(staging, source, tgt_uri=f"sqlite:///{spelling}").endswith("is the source itself")


def test_bacteria_and_grch37_databases_are_handed_over_to_the_secondary_staging_server(tmp_path, staging):
    second = tmp_path / "second"
    second.mkdir()
    own = {"secondary_staging_uri": f"sqlite:///{second}/"}
    for name in ("homo_sapiens_core_100_37", "bacteria_0_collection_core_47_100_1", "ensembl_compara_bacteria_47_100"):
        spec = ask(staging, samples.sqlite(tmp_path / f"{name}.db"), own)
        assert spec["tgt_uri"] == f"sqlite:///{second}/{name}.db"
        assert spec["GRCh37"] is (name == "homo_sapiens_core_100_37")
        assert ask(staging, Address.of(str(spec["src_uri"])))["tgt_uri"] == f"sqlite:///{staging}/{name}.db"


def test_grch37_compara_database_is_detected_from_genome_db(tmp_path, staging):
    path = tmp_path / "ensembl_compara_100.db"
    source = samples.sqlite(path)
    assert ask(staging, source)["GRCh37"] is False
    samples.execute(path, "CREATE TABLE genome_db (name TEXT, assembly TEXT)")
    samples.execute(path, "INSERT INTO genome_db VALUES ('homo_sapiens', 'GRCh38'), ('mus_musculus', 'GRCm38')")
    assert ask(staging, source)["GRCh37"] is False
    samples.execute(path, "UPDATE genome_db SET assembly = 'GRCh37' WHERE name = 'homo_sapiens'")
    assert ask(staging, source)["GRCh37"] is True


def test_division_of_a_variation_database_is_read_from_its_core_database(tmp_path, staging):
    source = samples.sqlite(tmp_path / "a_b_variation_100_1.db", species__division="")
    allowed = {"allowed_divisions": "plants"}
    assert "has no species.division in" in refusal(staging, source, allowed)
    samples.sqlite(tmp_path / "a_b_core_100_1.db", species__division="EnsemblPlants")
    assert ask(staging, source, allowed)["db_division"] == "plants"
    samples.sqlite(staging / "a_b_core_100_1.db", species__division="EnsemblFungi")
    assert "belongs to the division fungi" in refusal(staging, source, allowed)


def test_sqlite_source_is_rejected_if_ensembl_services_are_configured(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db")
    for name in ("dc_uri", "copy_uri", "meta_uri"):
        said = refusal(staging, source, {name: "http://127.0.0.1:1/"})
        assert said.startswith("src_uri: is a SQLite file; the configured Ensembl services accept only MySQL")


def test_handover_job_is_labelled_with_contact_ensembl_release_and_database_name(tmp_path, staging):
    source = samples.sqlite(tmp_path / "homo_sapiens_core_100_37.db")
    settings = settings_of(staging, dispatch_targets=f"core=sqlite:///{tmp_path}/web/")
    submission = check(settings, {"src_uri": source.uri, **CONTACT, "token": "a-1"})
    assert submission.id == "a-1"
    assert (
        submission.labels.items() >= {"contact": "ada@example.org", "release": "100", "database": source.name}.items()
    )
    assert submission.progress_total == 2


def test_second_copy_destination_adds_one_progress_stage_and_one_lock_to_a_handover(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db")
    given = {"src_uri": source.uri, **CONTACT}
    settings = settings_of(staging)
    assert check(settings, given).progress_total == 3
    assert locks(settings, check(settings, given).spec) == (source.uri, f"sqlite:///{staging}/{CORE}.db")
    settings = settings_of(staging, dispatch_targets=f"core=sqlite:///{tmp_path}/web/")
    assert check(settings, given).progress_total == 4
    assert locks(settings, check(settings, given).spec)[2:] == (f"sqlite:///{tmp_path}/web/{CORE}.db",)
    others = settings_of(staging, dispatch_targets=f"core=sqlite:///{tmp_path}/web/", dispatch_species="mus_musculus")
    assert check(others, given).progress_total == 3


@pytest.mark.parametrize("settings", [{}, {"ens_release": "100"}])
@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("CREATE VIEW genes AS SELECT 1", "it has no tables"),
        ('CREATE TABLE "100% :genes" (id)', "none of its tables has a row"),
    ],
)
def test_empty_source_is_rejected(tmp_path, staging, settings, statement, reason):
    samples.execute(tmp_path / f"{CORE}.db", statement)
    source = Address.of(f"sqlite:///{tmp_path}/{CORE}.db")
    assert refusal(staging, source, settings).startswith(f"src_uri: {source} is empty: {reason}")


@pytest.mark.parametrize("lookups", ["", "CREATE TABLE attrib_type AS SELECT 'name' AS code"])
def test_schema_that_was_never_loaded_replaces_only_another_such_schema(tmp_path, staging, lookups):
    source = samples.sqlite(tmp_path / f"{CORE}.db", genes=0, species__production_name="homo_sapiens")
    samples.execute(Path(source.path), lookups)
    assert ask(staging, source)
    samples.sqlite(staging / f"{CORE}.db", genes=0)
    assert ask(staging, source)
    target = samples.sqlite(staging / f"{CORE}.db")
    assert (
        f"has not been loaded: it has no rows outside of meta and the lookup tables. It must not replace {target}"
        in (refusal(staging, source))
    )


def test_source_without_a_schema_version_does_not_replace_a_database_that_has_one(tmp_path, staging):
    source = samples.sqlite(tmp_path / f"{CORE}.db", schema_version="")
    samples.sqlite(staging / f"{CORE}.db", schema_version="")
    assert ask(staging, source)
    target = samples.sqlite(staging / f"{CORE}.db")
    assert f"may be incomplete, and must not replace {target}" in refusal(staging, source)
