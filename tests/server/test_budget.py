"""Checks that a lock and its release cost no more work than bench/budget.json allows."""

import pytest

from bench.budget import count, recorded, violations
from bench.counting import BACKLOG_PAIRS, SHAPES

ADVICE = (
    "`python -m bench.budget --baseline HEAD --functions` shows which calls have changed since a commit. "
    "If the change is worth its cost, run `python -m bench.budget --record`, and give the reason in your commit."
)


@pytest.mark.long("runs a benchmark")
@pytest.mark.parametrize("shape", SHAPES)
def test_work_for_a_pair_is_within_its_budget(shape: str):
    assert not list(violations(count(shape).totals, recorded()[shape])), ADVICE


@pytest.mark.parametrize("shape", [name for name, shape in SHAPES.items() if shape.is_backlog])
def test_budget_of_2000_queued_single_calls_is_at_most_200_entries(shape: str):
    assert 2 * BACKLOG_PAIRS == 2_000
    assert recorded()[shape]["log entries"] * BACKLOG_PAIRS <= 200


@pytest.mark.parametrize(
    ("counts", "is_accepted"),
    [
        ({"calls": 102}, True),
        ({"calls": 102.1}, False),
        ({"calls": 90}, True),
        ({"calls": 89}, False),
        ({}, False),
        ({"calls": 100, "syncs": 1}, False),
    ],
)
def test_count_may_be_two_per_cent_above_its_budget_or_ten_below(counts: dict[str, float], is_accepted: bool):
    assert (not list(violations(counts, {"calls": 100}))) == is_accepted
