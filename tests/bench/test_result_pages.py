"""Checks that bench/compare.py finds a place for each of its tables."""

import re

from bench import compare


def test_each_comparison_benchmark_table_appears_exactly_once_in_the_docs() -> None:
    in_manual, in_details = (
        re.findall(r"<!-- bench/compare.py --part (\w+) -->", page.read_text())
        for page in (compare.MANUAL, compare.DETAILS)
    )
    assert sorted(in_manual) == sorted(compare.IN_THE_MANUAL)
    assert sorted(in_manual + in_details) == sorted(compare.PARTS)
