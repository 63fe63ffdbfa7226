"""Checks that the benchmarks find a place for each of their tables in the manual."""

import re

from bench import compare, deployments, lists


def test_each_main_table_of_the_comparison_appears_exactly_once_in_the_manual() -> None:
    in_manual = re.findall(r"<!-- bench/compare.py --part (\w+) -->", compare.MANUAL.read_text())
    assert sorted(in_manual) == sorted(compare.IN_THE_MANUAL)


def test_each_table_of_deployments_and_lists_appears_exactly_once_in_the_manual() -> None:
    in_manual = re.findall(r"<!-- (bench/(?:deployments|lists).py.*) -->", compare.MANUAL.read_text())
    assert in_manual == [*deployments.BLOCKS, *(f"bench/lists.py --part {part}" for part in lists.IN_THE_MANUAL)]
