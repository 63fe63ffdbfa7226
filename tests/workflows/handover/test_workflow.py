"""Tests a handover of SQLite files from its first step to its last, including workers that are killed on the way."""

from pathlib import Path

import pytest

from lockd.workflows import databases
from lockd.workflows.handover.order import assemblies_lock
from lockd.workflows.steps import Failed, Stopped
from tests.support.tiers import REPETITION
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE, genes
from tests.workflows.handover.site import Killed, Site
from tests.workflows.handover.small_run import SmallRun

NO_EVENTS = "no events were sent, since event_uri is not set"


def test_sqlite_handover_copies_the_database_and_reports_each_step(site):
    run = site.run(site.source(3))
    site.work(run)
    assert genes(site.target()) == 3
    assert site.left() == {f"{CORE}.db"}
    assert run.progressed == [(1, 3), (2, 3), (3, 3)]
    assert run.reports == [
        ("INFO", f"No datachecks are set up (dc_uri), starting copy of {run.spec['src_uri']}"),
        ("INFO", f"Copying complete: {site.target()}"),
        ("INFO", "Metadata load complete"),
        ("INFO", f"Handover successful: {site.target()} got the new content; {NO_EVENTS}"),
    ]


@pytest.mark.slow
def test_handover_steps_hold_a_shared_lock_on_the_source_and_an_exclusive_lock_on_the_target(site):
    source, target, web = site.source(3), site.target(), site.target(place="web")
    site.values["dispatch_targets"] = f"core=sqlite:///{site.folder}/web/"
    run = site.run(source)
    seen: dict[str, set[frozenset[tuple[str, str]]]] = {}
    step = ""

    def on_step(name: str) -> None:
        nonlocal step
        step = name

    run.at = lambda: seen.setdefault(step, set()).add(frozenset(run.held.items()))
    site.work(run, on_step)
    shared, exclusive = (source.resource, "SHARED"), (target.resource, "EXCLUSIVE")
    assert seen["copy"] == {frozenset({shared, exclusive})}
    assemblies = (assemblies_lock(site.target()), "EXCLUSIVE")
    assert seen["metadata"] == {frozenset({shared, exclusive, assemblies})}
    assert seen["dispatch"] == {frozenset({shared, (web.resource, "EXCLUSIVE")})}
    assert genes(web) == genes(target) == 3


@pytest.mark.slow
@pytest.mark.parametrize("place", ["staging", "web"])
def test_schema_that_was_never_loaded_does_not_replace_a_target_that_was_loaded_after_its_submission(site, place):
    site.values["dispatch_targets"] = f"core=sqlite:///{site.folder}/web/"
    run = site.run(site.source(0))
    target = samples.sqlite(Path(site.target(place=place).path), genes=2)
    with pytest.raises(Failed, match="has not been loaded"):
        site.work(run)
    run.unlock(*run.held)
    assert genes(target) == 2


@pytest.mark.slow
def test_schema_that_was_never_loaded_does_not_cause_a_loaded_database_to_be_dropped(site):
    site.work(site.run(site.source(3, "mus_musculus_core_100_38")))
    run = site.run(site.source(0, "mus_musculus_core_100_39"), "job-2")
    site.work(run)
    old = site.target("mus_musculus_core_100_38")
    assert genes(old) == 3
    reason = "it has data, and mus_musculus_core_100_39, which supersedes it, has not been loaded"
    assert ("WARN", f"Kept {old}: {reason}") in run.reports


def kill_at(site: Site, run: SmallRun, moment: int, *, counts_memory: bool = True) -> None:
    """Kills a run at this moment. A moment counts only if the steps, the files or the run's memory have changed."""
    seen: set[object] = set()

    def kill() -> None:
        names = frozenset(site.folder.glob("*/*"))
        contents = tuple(path.read_bytes() for path in sorted(names) if path.suffix == ".db")
        memory = (run.memory, len(run.progressed)) if counts_memory else run.recall("loaded")
        seen.add((memory, len(run.done), names, contents))
        if len(seen) > moment:
            run.moment = lambda: None
            raise Killed

    run.moment = kill


@pytest.mark.slow
@pytest.mark.parametrize(
    ("with_another", "counts_memory"),
    [
        pytest.param(False, True, id="alone"),
        pytest.param(True, False, id="and another one comes between"),
        pytest.param(True, True, id="and another one comes between, at more points", marks=REPETITION),
    ],
)
def test_handover_resumes_after_a_kill_at_any_point(site, with_another, counts_memory):
    site.values["dispatch_targets"] = f"core=sqlite:///{site.folder}/web/"
    source, other = site.source(3), site.source(5)
    for moment in range(100):
        samples.sqlite(Path(site.target().path), genes=1)
        run = site.run(source, f"job-{moment}")
        kill_at(site, run, moment, counts_memory=counts_memory)
        try:
            site.work(run)
            break
        except Killed:
            assert genes(site.target()) in (1, 3)
        run.die()
        was_loaded = run.recall("loaded", False)
        was_checked = "datachecks" in run.done
        if with_another:
            site.work(site.run(other, f"other-{moment}"))
            assert genes(site.target()) == 5
        site.work(run)
        assert genes(site.target()) == (5 if with_another and was_loaded else 3)
        assert site.left() == {f"{CORE}.db"}
        assert run.messages[-1].startswith("Handover successful")
        if was_checked:
            assert run.progressed.count((1, 4)) == 1, "the datachecks were repeated, although the source is unchanged"
    assert moment > 12


@pytest.mark.slow
def test_handover_restores_the_target_database_if_loading_metadata_fails(site, monkeypatch):
    samples.sqlite(Path(site.target().path), genes=1)
    run = site.run(site.source(3))

    def load(*_: object, **__: object) -> None:
        assert genes(site.target()) == 3
        raise Failed("the metadata database is full")

    monkeypatch.setattr(databases.metadata, "load", load)
    with pytest.raises(Failed, match="is full"):
        site.work(run)
    site.fail(run)
    assert run.reports[-1] == ("WARN", f"{site.target()} was restored to its former content")
    run.die()
    assert genes(site.target()) == 1
    assert site.left() == {f"{CORE}.db"}


@pytest.mark.slow
def test_metadata_store_matches_the_target_database_after_a_handover_is_aborted_at_any_point(site):
    source = site.source(3)
    seen = set()
    for moment in range(100):
        samples.sqlite(Path(site.target().path), genes=1)
        (site.folder / "state" / "metadata.db").unlink(missing_ok=True)
        run = site.run(source, f"job-{moment}")
        kill_at(site, run, moment)
        try:
            site.work(run)
            break
        except Killed:
            run.die()
        site.fail(run)
        run.die()
        after = databases.metadata.load(site.settings.metadata_store, site.target(), token="next", release=100)
        seen.add((genes(site.target()), after.events[0]["type"]))
    assert seen == {(1, "new_genome"), (3, "other")}


@pytest.mark.slow
def test_lost_lock_stops_the_handover_before_the_target_changes(site, lockd_server):
    samples.sqlite(Path(site.target().path), genes=1)
    run = site.run(site.source(3))

    def lose() -> None:
        run.at = lambda: None
        lockd_server.partition(run.client)
        lockd_server.advance(60)

    with pytest.raises(Stopped, match="is lost"):
        site.work(run, lambda name: setattr(run, "at", lose) if name == "copy" else None)
    assert genes(site.target()) == 1
    lockd_server.heal(run.client)


@pytest.mark.slow
def test_resumed_handover_copies_again_if_another_replaced_its_target(site):
    first, second = site.run(site.source(3), "first"), site.run(site.source(5), "second")

    def kill(name: str) -> None:
        if name == "metadata":
            raise Killed

    with pytest.raises(Killed):
        site.work(first, kill)
    first.die()
    site.work(second)
    assert genes(site.target()) == 5
    site.work(first)
    assert genes(site.target()) == 3
    assert f"The lock on {site.target()} was lost in the meantime: repeating the copy" in first.messages
    assert site.left() == {f"{CORE}.db"}


@pytest.mark.slow
def test_datachecks_from_a_file_pass_or_fail_the_handover(site):
    file = site.folder / "datachecks.yml"
    file.write_text(
        "- {name: Genes, groups: [core], expects: there are genes, value: SELECT COUNT(*) FROM gene, at_least: 4}"
    )
    site.values["dc_uri"] = str(file)
    run = site.run(site.source(5))
    site.work(run)
    assert run.messages[1] == f"Datachecks passed, starting copy of {run.spec['src_uri']}"
    run = site.run(source := site.source(3), "job-2")
    with pytest.raises(Failed) as failure:
        site.work(run)
    run.die()
    assert (
        str(failure.value)
        == f"datachecks found problems in {source}: Genes expects that there are genes: it is 3 instead of at least 4"
    )
    assert genes(site.target()) == 5


@pytest.mark.slow
def test_handover_fails_if_the_source_database_becomes_invalid_after_submission(site):
    source = site.source(3)
    run = site.run(source)
    samples.execute(Path(source.path), "UPDATE meta SET meta_value = '99' WHERE meta_key = 'schema_version'")
    with pytest.raises(Failed, match="has schema_version 99 in its table meta"):
        site.work(run)
    run.die()
    assert not databases.exists(site.target())


@pytest.mark.slow
def test_handover_resumed_after_a_crash_repeats_its_datachecks_if_the_source_database_changed(site):
    source = site.source(3)
    run = site.run(source)

    def kill(name: str) -> None:
        if name == "copy":
            raise Killed

    with pytest.raises(Killed):
        site.work(run, kill)
    run.die()
    site.source(3, schema_version="99")
    with pytest.raises(Failed, match="has schema_version 99 in its table meta"):
        site.work(run)
    run.die()
    assert f"{source} has changed since it was checked: repeating the datachecks" in run.messages
    assert not databases.exists(site.target())


@pytest.mark.slow
@pytest.mark.parametrize("tables", [["meta", "gene"], ["meta"]])
def test_source_that_loses_its_tables_after_submission_does_not_replace_the_target(site, tables):
    samples.sqlite(Path(site.target().path), genes=1)
    source = site.source(3)
    run = site.run(source)
    for table in tables:
        samples.execute(Path(source.path), f"DROP TABLE {table}")
    with pytest.raises(Failed, match="may be incomplete"):
        site.work(run)
    run.die()
    assert genes(site.target()) == 1


def test_source_that_is_emptied_after_submission_creates_no_target(site):
    source = site.source(3)
    run = site.run(source)
    for table in ("meta", "gene"):
        samples.execute(Path(source.path), f"DROP TABLE {table}")
    with pytest.raises(Failed, match="is empty"):
        site.work(run)
    run.die()
    assert site.left() == set()


@pytest.mark.slow
@pytest.mark.parametrize(("species", "is_sent"), [("wild_yeast", True), ("fungi_1_collection", True), ("a_b", False)])
def test_collection_is_dispatched_for_any_of_its_species_or_says_why_not(site, species, is_sent):
    site.values |= {"dispatch_targets": f"core=sqlite:///{site.folder}/web/", "dispatch_species": species}
    source = site.source(3, "fungi_1_collection_core_47_100_1", species__production_name="grey_mould")
    samples.execute(Path(source.path), "INSERT INTO meta VALUES (NULL, 'species.production_name', 'wild_yeast')")
    run = site.run(source)
    site.work(run)
    assert databases.exists(site.target(source.name, "web")) is is_sent
    assert any(message.startswith("Not dispatched") for message in run.messages) is not is_sent
