"""Checks that bench/compare.py finds a place for each of its main tables."""

import re

from bench import compare


def test_each_main_table_of_the_comparison_appears_exactly_once_in_the_manual() -> None:
    in_manual = re.findall(r"<!-- bench/compare.py --part (\w+) -->", compare.MANUAL.read_text())
    assert sorted(in_manual) == sorted(compare.IN_THE_MANUAL)
