"""Tests that a retry, a resubmission and a rerun of a bulk file each have the effect of one clean handover.

`make suite NAME=handover-retries` tries every combination. Otherwise, one in STRIDE is tried.
"""

import itertools
import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows import databases, handover
from lockd.workflows.databases import announcements
from lockd.workflows.handover.steps import announce
from lockd.workflows.handover.workflow import STEP_NAMES
from lockd.workflows.jobs import State
from lockd.workflows.serving.main import handover_service
from lockd.workflows.steps import Failed, Run, Step, current_run
from lockd_client import LockdClient
from tests.cli.handovers import WHO, run
from tests.support.tiers import mostly_long
from tests.workflows.handover import samples
from tests.workflows.handover.ensembl import Ensembl, serving
from tests.workflows.inline import run_job
from tests.workflows.serving.service import started

pytestmark = pytest.mark.slow

STRIDE = 1 if os.environ.get("ALL_RETRIES") else 17
FORMER, NAME = "fungi_collection_core_100_1", "fungi_collection_core_100_2"
NEWS = [("new_assembly", "mould"), ("new_genome", "yeast"), ("new_assembly", "yeast")]

CALLS = {
    "after the copy": (databases, "copy", 1),
    "after the record": (databases.metadata, "load", 1),
    "after the former content is dropped": (databases, "finalize", 1),
    "after the dispatch is swapped in": (databases, "replace", 2),
    "after the superseded database is dropped": (databases, "drop", 1),
    "after one event": (announcements, "mark_sent", 1),
    "after an event that is not recorded": (announce, "call", 3),
}
"""These are places inside the steps. Each is the return from the nth call of a function."""
PLACES = [*(f"{side} {step}" for step in STEP_NAMES for side in ("before", "after")), *CALLS]
CASES = list(itertools.product(PLACES, ("fail", "cancel"), ("retry", "submit", "bulk"), ("keep", "delete")))


class Release:
    """A service on which an earlier assembly has been handed over. Its jobs run in the test's thread."""

    def __init__(self, folder: Path, client: LockdClient, stack: ExitStack) -> None:
        self.folder, self._client = folder, client
        for name in ("staging", "web", "other"):
            (folder / name).mkdir(parents=True)
        self.events = stack.enter_context(serving(Ensembl()))
        values = {"staging_uri": f"sqlite:///{folder}/staging/", "dispatch_targets": f"core=sqlite:///{folder}/web/"}
        self.settings = handover.Settings.of(values | {"event_uri": self.events.url}, folder)
        self.service = stack.enter_context(started(folder, make=handover_service(self.settings)))
        self.cli("submit", self._source(FORMER, {"mould": "v1"}), *WHO)
        assert self.work() is State.SUCCEEDED
        self.events.posted.clear()
        samples.sqlite(folder / "staging" / f"{NAME}.db", genes=1)
        self.source = self._source(NAME, {"mould": "v2", "yeast": "v1"})

    def _source(self, name: str, assemblies: dict[str, str]) -> str:
        database = samples.sqlite(self.folder / "build" / f"{name}.db")
        samples.execute(Path(database.path), "ALTER TABLE meta ADD species_id")
        for id, (species, assembly) in enumerate(assemblies.items(), 1):
            values = (
                f"(NULL, 'species.production_name', '{species}', {id}), (NULL, 'assembly.name', '{assembly}', {id})"
            )
            samples.execute(Path(database.path), f"INSERT INTO meta VALUES {values}")
        return database.uri

    def change_source(self, statement: str = "INSERT INTO gene VALUES (NULL, 'more')") -> None:
        samples.execute(self.folder / "build" / f"{NAME}.db", statement)

    def cli(self, *words: str, input: str | None = None) -> str:
        result = run(self.service, *words, input=input)
        assert result.exit_code == 0, result.stderr
        return result.stdout.strip()

    def start(self, way: str, failed: str = "") -> str:
        """Starts the handover in this way, and returns its ID."""
        if way == "bulk":
            return self.cli("bulk", "-", *WHO, input=self.source).split()[1]
        return self.cli("retry", failed) if way == "retry" else self.cli("submit", self.source, *WHO)

    def delete_jobs(self, *, but: str = "") -> None:
        for job in self.service.jobs.list().jobs:
            if job.id != but:
                self.cli("delete", job.id, "--yes")

    def work(self, place: str = "", how: str = "fail") -> State:
        """Runs the queued handover, makes it fail or cancels it at this place, and returns its final state."""
        (job,) = self.service.jobs.list(states=[State.QUEUED]).jobs
        stops = [place]

        def reach(here: str) -> None:
            if here in stops:
                stops.clear()
                if how == "fail":
                    raise Failed("the test says so")
                self.cli("cancel", job.id)
                current = current_run.get()
                assert current
                current.status("This write notices the cancellation")

        def stoppable(step: Step) -> Step:
            def action(run: Run) -> None:
                reach(f"before {step.name}")
                step.action(run)
                reach(f"after {step.name}")

            return Step(step.name, action)

        workflow = handover.build_workflow(self.settings)
        workflow = replace(workflow, steps=tuple(map(stoppable, workflow.steps)))
        with after_call(place, reach):
            run_job(self.service.jobs, self._client, workflow, job.id)
        return self.service.jobs.get(job.kind, job.id).state

    def sent(self) -> list[tuple[str, str]]:
        """Returns the events that have started pipelines. The event service ignores an identical repetition."""
        distinct = dict.fromkeys(tuple(event.values()) for event in self.events.posted)
        return [(type, genome) for type, genome, *_ in distinct]

    def result(self) -> dict[str, Any]:
        """Returns the targets, the metadata and the events, without what differs between two clean handovers."""
        records = """SELECT place, name, family, type, release, division, source, contact, comment, dropped IS NULL,
            species, assembly, genebuild, state, content, superseded
            FROM lockd_loads LEFT JOIN lockd_genomes USING (load_id) LEFT JOIN lockd_announcements USING (load_id)
            ORDER BY load_id, species"""
        found: dict[str, Any] = {"events": self.sent(), "uris": {each["database_uri"] for each in self.events.posted}}
        with closing(sqlite3.connect(self.folder / "metadata.db")) as connection:
            found["metadata"] = connection.execute(records).fetchall()
        for file in [*(self.folder / "staging").iterdir(), *(self.folder / "web").iterdir()]:
            with closing(sqlite3.connect(file)) as connection:
                found[str(file.relative_to(self.folder))] = list(connection.iterdump())
        return {name: repr(value).replace(str(self.folder), "") for name, value in found.items()}


@contextmanager
def after_call(place: str, reach: Callable[[str], None]) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if place in CALLS:
            module, name, number = CALLS[place]
            function, calls = getattr(module, name), itertools.count(1)

            def call(*arguments: Any, **options: Any) -> Any:
                result = function(*arguments, **options)
                if next(calls) == number:
                    reach(place)
                return result

            patch.setattr(module, name, call)
        yield


@pytest.fixture
def release(tmp_path: Path, lockd_client: LockdClient) -> Iterator[Release]:
    with ExitStack() as stack:
        yield Release(tmp_path / "disturbed", lockd_client, stack)


@pytest.fixture(scope="module")
def clean_results() -> dict[str, dict[str, Any]]:
    return {}


@pytest.fixture
def undisturbed(
    tmp_path: Path, lockd_client: LockdClient, clean_results: dict[str, dict[str, Any]]
) -> Callable[..., dict[str, Any]]:
    """Returns a function that gives the result of one clean handover, after a statement that changes its source."""

    def result(change: str = "") -> dict[str, Any]:
        if change in clean_results:
            return clean_results[change]
        with ExitStack() as stack:
            release = Release(tmp_path / "undisturbed", lockd_client, stack)
            if change:
                release.change_source(change)
            release.start("submit")
            assert release.work() is State.SUCCEEDED
            assert release.sent() == NEWS
            assert not (release.folder / "staging" / f"{FORMER}.db").exists()
            return clean_results.setdefault(change, release.result())

    return result


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.parametrize(("place", "how", "way", "old_jobs"), CASES[::STRIDE])
def test_trying_again_has_the_effect_of_one_clean_handover(release, undisturbed, place, how, way, old_jobs):
    failed = release.start("bulk")
    assert release.work(place, how) is (State.FAILED if how == "fail" else State.CANCELLED)
    if old_jobs == "delete":
        release.delete_jobs(but=failed if way == "retry" else "")
    release.start(way, failed)
    assert release.work() is State.SUCCEEDED
    assert release.result() == undisturbed()
    assert len(release.events.posted) == len(NEWS) + ("not recorded" in place)

    release.change_source()
    if old_jobs == "delete":
        release.delete_jobs()
    assert release.cli("bulk", "-", *WHO, input=release.source).startswith("exists")


THIRD_ATTEMPTS = [
    ("before dispatch", "retry"),
    ("after one event", "bulk"),
    ("before dispatch", "bulk"),
    ("after one event", "retry"),
]


@pytest.mark.parametrize(("second", "way"), mostly_long(THIRD_ATTEMPTS))
def test_third_attempt_completes_what_two_attempts_have_left(release, undisturbed, second, way):
    first = release.start("bulk")
    assert release.work("after metadata") is State.FAILED
    release.start("submit")
    assert release.work(second, "cancel") is State.CANCELLED
    release.start(way, first)
    assert release.work() is State.SUCCEEDED
    assert release.result() == undisturbed()


def test_retry_after_a_successful_resubmission_sends_nothing_again(release, undisturbed):
    failed = release.start("submit")
    release.work("after one event")
    for way in ("submit", "retry"):
        release.start(way, failed)
        assert release.work() is State.SUCCEEDED
    assert len(release.events.posted) == len(NEWS)
    assert release.result() == undisturbed()


def test_resubmission_of_a_corrected_source_announces_all_that_is_new(release, undisturbed):
    correction = "INSERT INTO meta VALUES (NULL, 'genebuild.version', 'corrected', 1)"
    release.start("submit")
    release.work("before events")
    release.change_source(correction)
    release.start("submit")
    assert release.work() is State.SUCCEEDED
    assert release.result() == undisturbed(correction)


def test_content_that_has_changed_since_the_events_were_sent_is_announced_again(release):
    release.start("bulk")
    release.work("after events", "cancel")
    release.delete_jobs()
    release.change_source()
    release.start("bulk")
    assert release.work() is State.SUCCEEDED
    assert release.sent() == [*NEWS, ("other", "mould"), ("other", "yeast")]


def test_resubmission_to_another_target_takes_the_news_along(release):
    failed = release.cli("submit", release.source, "--target", f"sqlite:///{release.folder}/other/", *WHO)
    release.work("before events")
    release.start("submit")
    release.work()
    assert release.sent() == NEWS
    assert all("/staging/" in event["database_uri"] for event in release.events.posted)
    release.start("retry", failed)
    release.work()
    assert release.sent() == [*NEWS, ("other", "mould"), ("other", "yeast")]


def test_next_handover_sends_the_events_of_one_whose_rollback_failed(release, monkeypatch):
    def fail(*_arguments: object) -> None:
        raise Failed("the metadata database is gone")

    monkeypatch.setattr(announcements, "abandon", fail)
    release.start("submit")
    release.work("before events")
    release.delete_jobs()
    release.start("submit")
    assert release.work() is State.SUCCEEDED
    assert release.sent()[: len(NEWS)] == NEWS


def test_event_keeps_its_contact_if_someone_else_repeats_the_handover(release):
    """The event service would run a repetition again if any of its fields differed."""
    release.cli("submit", release.source, "--contact", "first@example.org", "--comment", "new genes")
    release.work("after an event that is not recorded")
    release.cli("submit", release.source, "--contact", "second@example.org", "--comment", "new genes")
    assert release.work() is State.SUCCEEDED
    assert len(release.events.posted) > len(NEWS)
    assert release.sent() == NEWS
    assert {event["contact"] for event in release.events.posted} == {"first@example.org"}


def test_event_of_an_earlier_release_is_repeated_without_a_contact(release):
    failed = release.start("submit")
    release.work("before events")
    samples.execute(release.folder / "metadata.db", "DROP TABLE lockd_event_contacts")
    release.start("retry", failed)
    assert release.work() is State.SUCCEEDED
    assert ["contact" in event for event in release.events.posted] == [False] * len(NEWS)


def as_in_earlier_releases(release: Release) -> None:
    """Removes the announcements, so that the events are only in the jobs' memory."""
    samples.execute(release.folder / "metadata.db", "DROP TABLE lockd_announcements")


def test_upgrade_keeps_the_unsent_events_of_a_failed_handover(release):
    release.start("bulk")
    release.work("before events")
    as_in_earlier_releases(release)
    for _ in range(2):
        assert handover.record_unsent_events(release.settings, release.service.jobs) == []
    assert release.sent() == []
    release.delete_jobs()
    release.start("bulk")
    assert release.work() is State.SUCCEEDED
    assert release.sent() == NEWS


def test_upgrade_does_not_revive_the_events_of_a_handover_that_another_has_followed(release):
    for place in ("before events", ""):
        release.start("submit")
        release.work(place)
        as_in_earlier_releases(release)
    release.events.posted.clear()
    handover.record_unsent_events(release.settings, release.service.jobs)
    release.start("submit")
    release.work()
    assert release.sent() == [("other", "mould"), ("other", "yeast")]
