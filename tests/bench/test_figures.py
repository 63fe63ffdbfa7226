"""Tests the statistics of the benchmarks."""

import math

import pytest

from bench.figures import median_interval, ratio_interval, trimmed_mean, two_digits


@pytest.mark.parametrize(("size", "ranks"), [(5, (-math.inf, math.inf)), (6, (1, 6)), (20, (6, 15)), (100, (40, 61))])
def test_confidence_interval_of_the_median_has_the_ranks_of_the_sign_test(size: int, ranks: tuple[float, float]):
    assert median_interval(range(size, 0, -1)) == ranks


@pytest.mark.parametrize(
    ("value", "text"), [(1272, "1,300"), (132, "130"), (27.4, "27"), (9.96, "10"), (3.04, "3.0"), (0.5, "0.50")]
)
def test_figures_are_rounded_to_two_significant_digits(value: float, text: str):
    assert two_digits(value) == text


def test_trimmed_mean_leaves_out_a_tenth_at_each_end():
    assert trimmed_mean([900, 0, *[2] * 4, *[4] * 4]) == 3


def test_ratio_interval_contains_the_true_ratio_and_narrows_with_more_values():
    few, many = (ratio_interval([10, 12, 14, 16] * times, [5, 6, 7, 8] * times) for times in (1, 10))
    assert few[0] < many[0] < 2 < many[1] < few[1]


def test_ratio_interval_of_three_values_excludes_nothing():
    assert ratio_interval([2, 2, 2], [1, 1, 1]) == (0, math.inf)
