"""Tests that bench/deployments.py applies its delays, and how it decides that a service has recovered."""

import math
import shutil

import pytest

from bench.deployments import BLOCKS, SLOW_SYNC_MS, Sample
from tests.bench.output import printed, rows


@pytest.mark.parametrize(
    ("latencies", "expected"),
    [
        ([10, 10, 10, 10], 0),
        ([500, 10, 500, 10], 3),
        ([500, None, 10, 10], 2),
        ([10, 10, 10, 500], math.inf),
    ],
)
def test_benchmark_recovery_time_ends_after_the_last_second_with_slow_or_no_responses(latencies, expected):
    sample = Sample(len(latencies), [(second, ms) for second, ms in enumerate(latencies) if ms])
    assert sample.recovery_s(limit_ms=20) == expected


@pytest.mark.slow
@pytest.mark.long_bench
@pytest.mark.skipif(not all(map(shutil.which, ("etcd", "strace"))), reason="etcd or strace is not installed")
def test_deployment_benchmark_latencies_include_the_injected_delays(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("\n".join(f"<!-- {block} -->\n<!-- end -->" for block in BLOCKS))
    printed("deployments", "--rounds", "1", "--seconds", "1", "--page", str(page), "--folder", str(tmp_path))
    table = rows(page.read_text())
    for part in ("hard-disks", "regions", "regions, not waiting"):
        lower_bound, lockd, etcd = map(int, table[part][:3])
        assert min(lockd, etcd) >= lower_bound
    assert all(float(cell) >= SLOW_SYNC_MS for cell in table["ms after 2 s"])
    assert list(tmp_path.iterdir()) == [page]
