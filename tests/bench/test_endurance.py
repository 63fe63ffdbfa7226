"""Runs the part `endurance` of the capacity benchmark for a few seconds."""

import pytest

from tests.bench.output import printed, rows


@pytest.mark.linux
@pytest.mark.slow
@pytest.mark.long_bench
def test_endurance_benchmark_prints_memory_descriptors_and_disk_use(tmp_path):
    table = rows(printed("capacity", "--part", "endurance", "--minutes", "0.1", "--folder", str(tmp_path)))
    for title in "memory, MiB", "descriptors", "disk, KiB":
        assert float(table[title][-1]) > 0
    assert list(tmp_path.iterdir()) == []
