"""A handover that lockd 0.4 left unfinished never succeeds with rows that were not verified."""

from pathlib import Path

import pytest

from lockd.workflows.databases import Address
from lockd.workflows.steps import Failed
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE, genes
from tests.workflows.handover.site import Killed, Site
from tests.workflows.handover.small_run import SmallRun

pytestmark = pytest.mark.slow


def interrupted(site: Site, source: Address, step: str) -> SmallRun:
    """Runs a handover up to this step, and leaves it with what lockd 0.4 would have remembered."""
    site.values["dispatch_targets"] = f"core=sqlite:///{site.folder}/web/"
    run = site.run(source)

    def kill(name: str) -> None:
        if name == step:
            raise Killed

    with pytest.raises(Killed):
        site.work(run, kill)
    run.die()
    run.remember(checked=["12 8192 1700000000", None], copy_content=None, dispatch_content=None)
    return run


def damage(database: Address) -> None:
    samples.execute(Path(database.path), "INSERT INTO gene VALUES (10, 'doubled')")


@pytest.mark.parametrize("step", ["copy", "metadata", "dispatch", "superseded", "events"])
def test_handover_left_unfinished_by_an_older_lockd_completes_if_its_database_copy_is_intact(site, step):
    run = interrupted(site, site.source(3), step)
    site.work(run)
    assert genes(site.target()) == genes(site.target(place="web")) == 3
    assert any("earlier version of lockd" in message for message in run.messages)
    assert not any("has changed" in message for message in run.messages)
    assert run.messages[-1].startswith("Handover successful")


def test_handover_begun_by_an_older_lockd_redoes_a_damaged_copy_if_metadata_is_not_yet_loaded(site):
    run = interrupted(site, site.source(3), "metadata")
    damage(site.target())
    site.work(run)
    assert genes(site.target()) == 3
    assert site.left() == {f"{CORE}.db"}


@pytest.mark.parametrize(("step", "place"), [("dispatch", "staging"), ("superseded", "web"), ("events", "staging")])
def test_handover_begun_by_an_older_lockd_fails_on_a_damaged_copy_if_metadata_is_already_loaded(site, step, place):
    source = site.source(3)
    run = interrupted(site, source, step)
    damage(site.target(place=place))
    with pytest.raises(Failed, match=r"without verifying the copy.*tables differ .*: gene\. Submit the database again"):
        site.work(run)
    run.die()
    site.work(site.run(source, "job-2"))
    site.work(run)
    assert genes(site.target(place=place)) == 3
