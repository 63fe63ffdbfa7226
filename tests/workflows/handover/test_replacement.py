"""Tests that a handover replaces only an earlier copy of the same database, and never takes a folder for a file."""

import threading
from pathlib import Path

import pytest

from lockd.workflows import databases
from lockd.workflows.databases import Address
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.handover import Rejected, check, dry_run
from lockd.workflows.steps import Failed
from tests.workflows.databases.rich import create
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE
from tests.workflows.handover.site import Killed
from tests.workflows.handover.small_run import SmallRun

CDNA = "homo_sapiens_cdna_100_38"
GRCH37 = "homo_sapiens_core_100_37"
MOUSE = "mus_musculus_core_100_39"
HUMAN_META = {"species__production_name": "homo_sapiens", "schema_type": "core"}
MOUSE_META = {"species__production_name": "mus_musculus", "schema_type": "core"}
GRCH37_META = HUMAN_META | {"assembly__default": "GRCh37"}


def spec_for(site, source, target):
    uri = target.uri if isinstance(target, Address) else f"sqlite:///{target}"
    return check(site.settings, {"src_uri": source.uri, "tgt_uri": uri, "contact": "a@b.org", "comment": "new"}).spec


def staged(site, name, place="staging", **meta):
    return samples.sqlite(Path(site.target(name, place).path), genes=1, **meta)


def with_genome_db(database, assembly):
    samples.execute(Path(database.path), f"CREATE TABLE genome_db AS SELECT 'homo_sapiens' name, '{assembly}' assembly")
    return database


@pytest.mark.parametrize(
    ("name", "meta", "old_name", "old_meta", "reason"),
    [
        (CORE, {}, MOUSE, {}, "belongs to mus_musculus"),
        (CORE, HUMAN_META, "scratch", MOUSE_META, "belongs to mus_musculus"),
        (CORE, {}, "scratch", MOUSE_META, "belongs to mus_musculus"),
        (CORE, MOUSE_META, CORE, HUMAN_META, "belongs to homo_sapiens"),
        (CORE, HUMAN_META, f"x_{CORE}", {"species__production_name": "x_homo_sapiens"}, "belongs to x_homo_sapiens"),
        (CORE, HUMAN_META, CDNA, HUMAN_META, "is of type cdna"),
        (CORE, HUMAN_META, "scratch", HUMAN_META | {"schema_type": "variation"}, "has the schema_type variation"),
        (CORE, HUMAN_META, "homo_sapiens_core_99_38", {"schema_version": ""}, "belongs to release 99"),
        (CORE, HUMAN_META, "scratch", HUMAN_META | {"schema_version": "101"}, "belongs to release 101"),
        (CORE, HUMAN_META, "homo_sapiens_core_100_37", HUMAN_META, "is for the human assembly GRCh37"),
        (CORE, HUMAN_META, "scratch", GRCH37_META, "is for the human assembly GRCh37"),
        (CORE, HUMAN_META, "human_core_100_37", HUMAN_META, "is for the human assembly GRCh37"),
        ("human_core_100_1", GRCH37_META, CORE, HUMAN_META, "is not for the human assembly GRCh37"),
        ("ada_homo_sapiens_core_100_37", HUMAN_META, CORE, HUMAN_META, "is not for the human assembly GRCh37"),
        ("a_1_collection_core_100_1", MOUSE_META, "a_2_collection_core_100_1", MOUSE_META, "belongs to a_2_collection"),
        (MOUSE, MOUSE_META, "a_1_collection_core_100_1", MOUSE_META, "belongs to a_1_collection"),
        ("ensembl_compara_100", {}, "ensembl_compara_plants_47_100", {}, "belongs to plants"),
        ("ensembl_compara_pan_100", {}, "ensembl_compara_pan_homology_100", {}, r"belongs to pan \(homology\)"),
    ],
)
def test_another_database_is_replaced_only_once_it_has_been_dropped(site, name, meta, old_name, old_meta, reason):
    source, target = site.source(3, name, **meta), staged(site, old_name, **old_meta)
    with pytest.raises(Rejected, match=f"^tgt_uri: .* must not replace .*, which {reason}.*drop that one first"):
        spec_for(site, source, target)
    Path(target.path).unlink()
    assert spec_for(site, source, target)["tgt_uri"] == target.uri


@pytest.mark.parametrize(
    ("name", "meta", "old_name", "old_meta"),
    [
        pytest.param(CORE, HUMAN_META, CORE, {}, id="meta keys were added"),
        pytest.param(CORE, HUMAN_META, CORE, {"species__production_name": "homo_sapien"}, id="species is corrected"),
        pytest.param(CORE, HUMAN_META, CORE, {"schema_version": "99", "schema_type": "x"}, id="schema is corrected"),
        pytest.param(f"ada_{CORE}", HUMAN_META, f"bob_{CORE}", HUMAN_META, id="personal copies"),
        pytest.param(f"ada_{CORE}", {}, CORE, {}, id="from a personal copy without a species"),
        pytest.param(CORE, {}, f"ada_{CORE}", {}, id="to a personal copy without a species"),
        pytest.param(CORE, HUMAN_META, "scratch", HUMAN_META, id="renamed copy"),
        pytest.param(CORE, {}, "scratch", {}, id="renamed copy without a species"),
        pytest.param("homo_sapiens_core_100_37", GRCH37_META, "human_core_100_37", GRCH37_META, id="renamed GRCh37"),
        pytest.param(CDNA, HUMAN_META, CDNA, {"schema_type": "cdna"}, id="schema_type is corrected to core"),
        pytest.param(MOUSE, MOUSE_META, "mus_musculus_core_100_38", MOUSE_META, id="next assembly"),
        pytest.param("a_collection_core_100_1", MOUSE_META, "a_collection_core_100_1", HUMAN_META, id="new members"),
        pytest.param("ensembl_compara_100", {}, "ensembl_compara_vertebrates_100", {}, id="default division"),
    ],
)
def test_earlier_copy_of_the_same_database_is_accepted(site, name, meta, old_name, old_meta):
    target = staged(site, old_name, **old_meta)
    assert spec_for(site, site.source(3, name, **meta), target)["tgt_uri"] == target.uri


@pytest.mark.parametrize(
    ("name", "meta", "old_name", "old_meta", "value"),
    [
        (CORE, GRCH37_META, CORE, {"assembly__default": "GRCh38"}, "assembly.default grch37"),
        (CORE, GRCH37_META, "scratch", HUMAN_META, "assembly.default grch37"),
        (f"ada_{CORE}", GRCH37_META, CORE, {}, "assembly.default grch37"),
        (GRCH37, {"assembly__default": "GRCh38"}, GRCH37, GRCH37_META, "assembly.default grch38"),
        (MOUSE, {"assembly__default": "GRCm38"}, MOUSE, MOUSE_META, "assembly.default grcm38"),
        (MOUSE, HUMAN_META, CORE, HUMAN_META, "species.production_name homo_sapiens"),
        (CORE, {"schema_type": "variation"}, CORE, {}, "schema_type variation"),
        ("homo_sapiens_core_101_38", {}, CORE, {}, "schema_version 100"),
    ],
)
def test_name_that_contradicts_its_meta_replaces_nothing(site, name, meta, old_name, old_meta, value):
    site.values["ens_release"] = "100"
    with pytest.raises(Rejected, match=f"its name contradicts its table meta, which has the {value}. Rename"):
        spec_for(site, site.source(3, name, **meta), staged(site, old_name, **old_meta))


@pytest.mark.parametrize("old_name", ["human_core_100_38", "scratch"])
def test_name_that_contradicts_its_meta_still_replaces_its_own_earlier_copy(site, old_name):
    target = site.target(old_name)
    for genes in (2, 3):
        source = site.source(genes, "human_core_100_38", **HUMAN_META)
        site.work(SmallRun(site.client, spec_for(site, source, target), f"job-{genes}"))
    assert samples.genes(target) == 3


def test_name_that_contradicts_its_meta_supersedes_nothing(site):
    site.work(site.run(site.source(2, MOUSE, assembly__default="GRCm39")))
    run = site.run(site.source(3, "mus_musculus_core_100_40", assembly__default="GRCm38"), "job-2")
    site.work(run)
    assert samples.genes(site.target(MOUSE)) == 2
    assert any("contradicts its table meta" in message for _, message in run.reports)


def test_database_with_nothing_but_a_virtual_table_is_not_taken_for_an_empty_one(site):
    samples.execute(Path(site.target("notes").path), "CREATE VIRTUAL TABLE note USING fts5 (text)")
    with pytest.raises(Rejected, match="is not recognisable"):
        spec_for(site, site.source(3), site.target("notes"))


@pytest.mark.parametrize("old_name", ["scratch", "staged_core_100_38"])
def test_renamed_copy_without_a_species_is_known_by_its_last_source(site, old_name):
    target = site.target(old_name)
    for genes in (2, 3):
        site.work(SmallRun(site.client, spec_for(site, site.source(genes), target), f"job-{genes}"))
        assert samples.genes(target) == genes
    with pytest.raises(Rejected, match="which belongs to"):
        spec_for(site, site.source(4, MOUSE), target)


@pytest.mark.parametrize(
    ("meta", "reason"),
    [
        (MOUSE_META, "belongs to mus_musculus"),
        (HUMAN_META | {"schema_version": "101"}, "belongs to release 101"),
        (HUMAN_META | {"schema_type": "variation"}, "has the schema_type variation"),
        (GRCH37_META, "is for the human assembly GRCh37"),
    ],
)
def test_last_source_does_not_vouch_for_a_database_that_has_taken_the_place_of_its_copy(site, meta, reason):
    source, target = site.source(3, **HUMAN_META), site.target("scratch")
    site.work(SmallRun(site.client, spec_for(site, source, target)))
    staged(site, "scratch", **meta)
    with pytest.raises(Rejected, match=reason):
        spec_for(site, source, target)


def test_renamed_collection_is_not_replaced_by_one_of_its_members(site):
    target = staged(site, "scratch", **MOUSE_META)
    samples.execute(Path(target.path), "INSERT INTO meta VALUES (9, 'species.production_name', 'danio_rerio')")
    with pytest.raises(Rejected, match="belongs to danio_rerio"):
        spec_for(site, site.source(3, MOUSE, **MOUSE_META), target)
    assert spec_for(site, site.source(3, "a_collection_core_100_1", **MOUSE_META), target)


@pytest.mark.parametrize(
    ("name", "statements", "reason"),
    [
        ("wiki", ["CREATE TABLE page (text)"], "has none of its tables"),
        (f"ada_{CORE}", ["CREATE TABLE page (text)"], "has none of its tables"),
        ("lab", ["CREATE TABLE gene (id)", "CREATE TABLE sample (id)"], "is not recognisable"),
        ("lab", ["CREATE TABLE gene (id)"], "is not recognisable"),
        ("report", ["CREATE VIEW answer AS SELECT 42"], "is not recognisable"),
        ("shop", ["CREATE TABLE meta (key, value)"], "is not recognisable .* cannot be read .*meta_key"),
    ],
)
def test_unrelated_database_is_refused(site, name, statements, reason):
    for statement in statements:
        samples.execute(Path(site.target(name).path), statement)
    with pytest.raises(Rejected, match=reason):
        spec_for(site, site.source(3), site.target(name))


def test_empty_database_is_accepted_under_any_name(site):
    Path(site.target(MOUSE).path).touch()
    assert spec_for(site, site.source(3), site.target(MOUSE))


def test_damaged_database_is_judged_by_its_name(site):
    for name in (CORE, MOUSE):
        path = Path(staged(site, name).path)
        path.write_bytes(path.read_bytes().replace(b"CREATE TABLE", b"CREATE FABLE"))
    assert spec_for(site, site.source(3), site.target(CORE))
    with pytest.raises(Rejected, match="belongs to mus_musculus"):
        spec_for(site, site.source(3), site.target(MOUSE))


@pytest.mark.parametrize(("new", "old"), [("GRCh37", "GRCh38"), ("GRCh38", "GRCh37")])
def test_compara_database_replaces_only_that_of_the_same_human_assembly(site, new, old):
    name = "ensembl_compara_100"
    source = with_genome_db(site.source(3, name), new)
    with_genome_db(staged(site, name), new)
    assert site.run(source)
    with_genome_db(staged(site, name), old)
    with pytest.raises(Rejected, match="GRCh37 .*secondary_staging_uri"):
        site.run(source)
    site.values["secondary_staging_uri"] = site.target(name, "web" if new == "GRCh37" else "staging").location.uri
    site.values["staging_uri"] = site.target(name, "staging" if new == "GRCh37" else "web").location.uri
    assert site.run(source).spec["tgt_uri"] == site.target(name, "web").uri


@pytest.mark.parametrize("step", ["datachecks", "copy"])
def test_database_that_appears_after_the_submission_is_kept(site, step):
    run = SmallRun(site.client, spec_for(site, site.source(3), site.target("scratch")))
    with pytest.raises(Failed, match="belongs to mus_musculus"):
        site.work(run, lambda name: name == step and staged(site, "scratch", **MOUSE_META))
    site.fail(run)
    run.die()
    assert samples.genes(site.target("scratch")) == 1


def test_database_that_appears_as_the_second_target_during_the_handover_is_kept(site):
    site.values["dispatch_targets"] = f"core={site.target(place='web').location.uri}"
    run = site.run(site.source(3, **MOUSE_META))
    with pytest.raises(Failed, match="belongs to homo_sapiens"):
        site.work(run, lambda name: name == "copy" and staged(site, CORE, "web", **HUMAN_META))
    run.die()
    assert samples.genes(site.target(place="web")) == 1


def test_database_that_appears_before_a_copy_is_repeated_is_kept(site):
    target = site.target("scratch")
    run = SmallRun(site.client, spec_for(site, site.source(3), target))

    def take_the_place(step):
        if step == "metadata":
            databases.restore(target, run.job_id)
            staged(site, "scratch", **MOUSE_META)

    with pytest.raises(Failed, match="belongs to mus_musculus"):
        site.work(run, take_the_place)
    run.die()
    assert samples.genes(target) == 1


def test_handover_that_was_killed_after_its_swap_accepts_its_own_copy(site, monkeypatch):
    target, replace = site.target("staged_core_100_38"), databases.replace
    run = SmallRun(site.client, spec_for(site, site.source(3), target))

    def replace_and_die(*arguments):
        replace(*arguments)
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(databases, "replace", replace_and_die)
        with pytest.raises(Killed):
            site.work(run)
    run.die()
    site.work(run)
    assert samples.genes(target) == 3


@pytest.mark.parametrize(
    ("meta", "reason"), [(MOUSE_META, "belongs to homo_sapiens"), ({"schema_version": ""}, "may be incomplete")]
)
def test_second_target_is_refused_in_the_dry_run_and_before_the_first_one_changes(site, meta, reason):
    site.values["dispatch_targets"] = f"core={site.target(place='web').location.uri}"
    staged(site, CORE, "web", **HUMAN_META)
    run = site.run(site.source(3, **meta))
    [problem] = dry_run(site.settings, run.spec, threading.Event()).problems
    assert reason in problem
    with pytest.raises(Failed, match=reason):
        site.work(run)
    run.die()
    assert site.left() == set()


@pytest.mark.parametrize("folder", ["stagng", "release.100", "stagng/"])
def test_missing_folder_is_refused_until_it_is_created(site, folder):
    source, path = site.source(3), f"{site.folder}/{folder}"
    with pytest.raises(Rejected, match=f"there is no folder {path.rstrip('/')}. Create it"):
        spec_for(site, source, path)
    Path(path).mkdir()
    assert spec_for(site, source, path)["tgt_uri"] == site.target(place=folder).uri


@pytest.mark.parametrize(
    ("extension", "file"), [(".db", "new.sqlite"), (".s3db", "new.s3db"), ("", CORE), ("", "new.db"), (".db", "old")]
)
def test_file_with_a_database_extension_or_the_sources_name_or_that_exists_is_a_target(site, extension, file):
    source = samples.sqlite(site.folder / f"{CORE}{extension}")
    samples.sqlite(site.folder / "staging" / "old")
    path = site.folder / "staging" / file
    assert spec_for(site, source, path)["tgt_uri"] == f"sqlite:///{path}"


@pytest.mark.parametrize("kind", ["mariadb", "mysql57", "mysql8"])
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (";".join(samples.statements(1, MOUSE_META)), "belongs to mus_musculus"),
        ("CREATE VIEW answer AS SELECT 42", "is not recognisable"),
        ("CREATE PROCEDURE tidy() SELECT 1", "is not recognisable"),
    ],
    ids=["species", "view", "procedure"],
)
def test_other_mysql_database_is_refused_until_it_is_empty(request, site, new_name, kind, script, reason):
    server = request.getfixturevalue(kind)
    source = create(server.with_name(new_name()), ";".join(samples.statements(3, HUMAN_META)))
    target = create(server.with_name(f"{new_name()}_other"), script)
    with pytest.raises(Rejected, match=reason):
        spec_for(site, source, target)
    with open_session(server) as execute:
        execute(f"DROP DATABASE {target.name}")
        execute(f"CREATE DATABASE {target.name}")
    assert spec_for(site, source, target)
