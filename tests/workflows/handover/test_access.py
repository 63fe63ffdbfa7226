"""Tests which databases a handover may read, replace and drop."""

import os
from dataclasses import replace

import pytest

from lockd.workflows import databases
from lockd.workflows.handover import Forbidden, Rejected, Settings, check
from lockd.workflows.jobs import Database
from lockd.workflows.settings import BadSetting
from lockd.workflows.steps import Failed
from tests.workflows.databases.making import make_empty
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE, make
from tests.workflows.handover.site import Site
from tests.workflows.handover.small_run import SmallRun

OLD, NEW = "mus_musculus_core_100_38", "mus_musculus_core_100_39"


def request(source: str, target: str = "") -> dict[str, str]:
    return {"src_uri": source, "tgt_uri": target, "contact": "ada@example.org", "comment": "new"}


def hand_over(site: Site, name: str, target: str = "", prefixes: tuple[str, ...] = (), **meta: str) -> SmallRun:
    given = request(site.source(1, name, **meta).uri, site.target(target).uri if target else "")
    run = SmallRun(site.client, check(site.settings, given, prefixes).spec, f"{name}-{target}")
    site.work(run)
    return run


def test_handover_refuses_a_database_outside_the_callers_prefixes_without_opening_it(site, monkeypatch):
    own = site.source(1)
    other = site.source(2)
    (site.folder / "from-1" / "link.db").symlink_to(other.path)
    monkeypatch.setattr("lockd.workflows.databases.connections.raw_connection", pytest.fail)
    prefix = f"sqlite:///{site.folder}/from-1/"
    outside = [
        other.uri,
        f"sqlite:///{site.folder}/missing.db",
        f"sqlite:///{site.folder}/staging",
        f"{prefix}../from-2/{CORE}.db",
        f"{prefix}link.db",
        f"mysql://127.0.0.1:1/{CORE}",
    ]
    for uri in outside:
        for field, given in (("src_uri", request(uri, prefix)), ("tgt_uri", request(own.uri, uri))):
            with pytest.raises(Forbidden) as error:
                check(site.settings, given, [prefix])
            assert str(error.value) == f"{field}: is outside of your token's prefixes: {prefix}"


def test_handover_outside_allowed_sources_or_allowed_targets_is_rejected(site):
    site.values |= {"allowed_sources": f"sqlite:///{site.folder}/from-1", "allowed_targets": "mysql://db1/"}
    source = site.source(1)
    assert check(site.settings, request(source.uri)).spec["tgt_uri"] == site.target().uri
    with pytest.raises(Rejected, match="src_uri: is outside of this service's allowed_sources"):
        check(site.settings, request(site.source(10).uri))
    with pytest.raises(Rejected, match="tgt_uri: is outside of this service's allowed_targets"):
        check(site.settings, request(source.uri, site.target(place="web").uri))
    with pytest.raises(BadSetting, match="allowed_targets is empty"):
        Settings.of({"allowed_targets": []}, site.folder)


@pytest.mark.slow
def test_handover_refuses_lockd_state_and_non_database_files_as_source_or_target(site):
    source = site.source(1)
    for folder in ("state", "web"):
        Database(f"sqlite:///{site.folder}/{folder}/jobs.db").close()
    os.link(site.folder / "state/jobs.db", site.folder / f"{CORE}.db")
    (site.folder / "handover.yml").write_text("ens_release: 100\n" * 10)
    for path, reason in {
        "state/metadata.db": "this service's own state",
        "state/jobs.db": "this service's own state",
        f"{CORE}.db": "this service's own state",
        "web/jobs.db": "the state of a lockd service",
        "state/jobs.db-wal": "reserved",
        f"staging/{CORE}.db.lockd-0123abcd-old": "reserved",
        "handover.yml": "not a database",
    }.items():
        with pytest.raises(Rejected, match=f"tgt_uri: .*{reason}"):
            check(site.settings, request(source.uri, f"sqlite:///{site.folder}/{path}"))
    with pytest.raises(Rejected, match="src_uri: .*own state"):
        check(site.settings, request(f"sqlite:///{site.folder}/{CORE}.db"))


def test_handover_refuses_its_own_job_database_as_target_under_another_host_name(mariadb, new_name, tmp_path):
    source, state = make(mariadb.with_name(new_name()), genes=1), make_empty(mariadb.with_name(new_name()))
    settings = Settings.of({"jobs_uri": replace(state, host="127.1").uri}, tmp_path)
    with pytest.raises(Rejected, match="own state"):
        check(settings, request(source.uri, state.uri))


@pytest.mark.slow
def test_handover_fails_if_its_target_becomes_a_symlink_to_the_metadata_database(site):
    hand_over(site, OLD)
    run = site.run(site.source(2))
    os.symlink(site.folder / "state/metadata.db", site.target().path)
    with pytest.raises(Failed, match="own state"):
        site.work(run)
    run.die()


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ((CORE, "copy_1"), (NEW, "copy_2")),
        ((OLD, "copy_1"), (NEW, "copy_2")),
        ((NEW, ""), (NEW, f"{NEW}_20260130")),
        ((NEW, f"{NEW}_260130"), (NEW, "")),
        ((CORE, OLD), (NEW, "")),
        ((OLD, ""), (CORE, NEW)),
    ],
)
@pytest.mark.slow
def test_database_handover_drops_no_older_version_if_either_version_has_a_custom_target_name(site, first, second):
    hand_over(site, *first)
    hand_over(site, *second)
    assert len(site.left()) == 2


@pytest.mark.slow
def test_handover_does_not_drop_an_older_database_that_belongs_to_another_species(site):
    hand_over(site, OLD, species__production_name="mus_spretus")
    hand_over(site, NEW, species__production_name="mus_musculus")
    assert len(site.left()) == 2


@pytest.mark.slow
def test_superseded_database_is_not_dropped_if_it_was_replaced_since_its_handover(site):
    hand_over(site, OLD, assembly__default="GRCm38")
    samples.sqlite(site.folder / "staging" / f"{OLD}.db", assembly__default="private")
    run = hand_over(site, NEW)
    assert (
        f"Kept {site.target(OLD)}: its species, assembly or genebuild has changed since it was handed over"
        in run.messages
    )
    assert len(site.left()) == 2


@pytest.mark.slow
def test_superseded_database_is_dropped_only_within_the_callers_prefixes(site):
    hand_over(site, OLD)
    run = hand_over(site, NEW, prefixes=(f"sqlite:///{site.folder}/from-1/", site.target(NEW).resource))
    assert databases.exists(site.target(OLD))
    assert not any(OLD in message for message in run.messages)
    hand_over(site, NEW, prefixes=(f"sqlite:///{site.folder}/",))
    assert not databases.exists(site.target(OLD))
