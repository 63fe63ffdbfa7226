"""Runs a small part of `make suite NAME=event-order`."""

import pytest

from tests.suites.event_order.run import Trial, is_in_order, made
from tests.workflows.rabbitmq import MISSING, is_installed


@pytest.mark.needs("RabbitMQ")
@pytest.mark.skipif(not is_installed(), reason=MISSING)
@pytest.mark.parametrize("has_broker", [False, True])
def test_events_run_in_order_and_follow_ups_arrive_once_despite_killed_processes(tmp_path, has_broker):
    with made(tmp_path, has_broker=has_broker) as site:
        trial = Trial(site, events=60, genomes=10, seed=1)
        trial.run(4)
        assert trial.check().total() >= trial.total
    assert len(trial.killed) == 4


@pytest.mark.parametrize(
    ("notes", "is_right"),
    [
        ("start 1, end 1, start 2, end 2", True),
        ("start 1, start 1, end 1, start 2, end 2, start 2, end 2", True),
        ("start 2, end 2, start 1, end 1", False),
        ("start 1, start 2, end 1, end 2", False),
        ("start 1, start 2, end 2", False),
        ("start 2, end 2", False),
    ],
)
def test_order_check_accepts_repetitions_but_no_overlap_gap_or_reversal(notes, is_right):
    parsed = [(what, int(build)) for what, build in map(str.split, notes.split(", "))]
    assert is_in_order(parsed, range(1, 3)) is is_right
