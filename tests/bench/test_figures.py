"""Tests the statistics of the benchmarks."""

import math

import pytest

from bench.figures import median_interval, two_digits


@pytest.mark.parametrize(("size", "ranks"), [(5, (-math.inf, math.inf)), (6, (1, 6)), (20, (6, 15)), (100, (40, 61))])
def test_confidence_interval_of_the_median_has_the_ranks_of_the_sign_test(size: int, ranks: tuple[float, float]):
    assert median_interval(range(size, 0, -1)) == ranks


@pytest.mark.parametrize(
    ("value", "text"), [(1272, "1,300"), (132, "130"), (27.4, "27"), (9.96, "10"), (3.04, "3.0"), (0.5, "0.50")]
)
def test_figures_are_rounded_to_two_significant_digits(value: float, text: str):
    assert two_digits(value) == text
