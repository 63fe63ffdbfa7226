"""Tests that a job leaves other eHive jobs alone after its pipeline's database has been created anew."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd.workflows.event import ehive
from lockd.workflows.event.ehive import Origin, perl
from lockd.workflows.passwords import mask_passwords

EVENT = {"type": "assembled", "genome": "newt"}
OURS = Origin("dump_dna", EVENT, "2026-01-01T00:00:00.000001+00:00")
OLD = Origin("dump_dna", EVENT, None)
"""A job of an earlier release, which did not store the timestamp."""


@pytest.mark.slow_but_first
def test_ehive_job_of_another_event_counts_as_missing_and_is_not_changed(either_hive):
    (id,) = ehive.add(either_hive.address, [("dump_dna", {"event": EVENT, "timestamp": "another submission"})])
    for status in ("SEMAPHORED", "FAILED"):
        either_hive.set(id, status)
        for action in (ehive.read_state, ehive.start, ehive.reset_failed, ehive.remove):
            with pytest.raises(ehive.NoSuchJob, match=f"job {id} of .* no longer belongs to this event"):
                action(either_hive.address, id, OURS)
            assert either_hive.jobs() == {id: status}, action
        ehive.withdraw(either_hive.address, {id: OURS})
        assert either_hive.jobs() == {id: status}


@pytest.mark.parametrize(
    ("origin", "analysis", "input", "is_ours"),
    [
        (OURS, "dump_dna", OURS.input, True),
        (OURS, "renamed", OURS.input, True),
        (OURS, "dump_dna", {"event": EVENT, "timestamp": "another submission"}, False),
        (OURS, "dump_dna", {"genome": "newt"}, False),
        (OURS, "dump_dna", "not Perl", False),
        (OLD, "dump_dna", OURS.input, True),
        (OLD, "dump_peptide", OURS.input, False),
        (OLD, "dump_dna", {"event": EVENT | {"release": 2}}, False),
    ],
)
def test_origin_matches_only_the_job_that_was_created_for_it(origin, analysis, input, is_ours):
    assert origin.matches(analysis, input) is is_ours


@pytest.mark.parametrize("timestamp", [OURS.timestamp, None])
def test_origin_matches_its_job_after_mysql_has_changed_the_last_digit_of_a_fraction(timestamp):
    stored = Origin("dump_dna", EVENT | {"coverage": [0.9254901960784314]}, timestamp)
    assert stored.matches("dump_dna", {**OURS.input, "event": EVENT | {"coverage": [0.9254901960784315]}})
    assert not stored.matches("dump_dna", {"event": EVENT | {"coverage": [0.92549019607]}})


def test_origin_matches_its_job_after_conversion_to_perl_and_masking_of_passwords():
    event = EVENT | {"flag": True, "big": 2**70, "none": None, "list": [0.5, "ü$@\0"], "uri": "mysql://a:S3cret@h/db"}
    stored = perl.read(perl.write({"event": event}))
    assert Origin("dump_dna", event, None).matches("dump_dna", stored)
    assert Origin("dump_dna", mask_passwords(event), None).matches("dump_dna", stored)


@pytest.mark.slow
@pytest.mark.parametrize("action", ["cancel", "delete"])
def test_ending_an_old_job_keeps_the_ehive_job_that_now_has_its_id(events, hive, action):
    (old,) = events.submit(EVENT)
    hive.create_anew()
    assert hive.job("dump_dna", "READY") == int(old.id)
    getattr(events, action)(old.process, old.id)
    assert hive.jobs() == {1: "READY"}


@pytest.mark.slow
def test_new_job_does_not_get_the_id_of_an_old_job_of_its_process(events, hive):
    old = [job.id for _ in range(3) for job in events.submit(EVENT)]
    hive.create_anew()
    new = [job.id for _ in range(2) for job in events.submit(EVENT)]
    assert (old, new) == (["1", "2", "3"], ["4", "5"])
    events.delete("dump_dna", "1")
    assert hive.jobs() == {4: "SEMAPHORED", 5: "SEMAPHORED"}


def test_concurrent_submissions_get_distinct_ids_above_the_old_ones(either_hive):
    def add(number: int) -> int:
        (id,) = ehive.add(either_hive.address, [("dump_dna", {"number": number})], above=100)
        return id

    with ThreadPoolExecutor(4) as threads:
        ids = list(threads.map(add, range(4)))
    assert either_hive.jobs() == dict.fromkeys(ids, "SEMAPHORED")
    assert (len(set(ids)), min(ids)) == (4, 101)
    assert either_hive.execute("SELECT total_job_count AS n FROM analysis_stats WHERE analysis_id = 1")[0].n == 4
