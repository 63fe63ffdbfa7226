"""bench/go_client.py runs and prints its figures. The test asserts nothing about their size."""

import shutil

import pytest

from tests.bench.test_bench_runs import printed, rows
from tests.conventions.sources import ROOT
from tests.other_languages.programs import GO_PACKAGES


@pytest.mark.external
@pytest.mark.skipif(not (shutil.which("go") and GO_PACKAGES.exists()), reason="Debian's Go with gRPC is not installed")
def test_the_go_client_is_compared_with_that_of_a_checkout(tmp_path):
    few = ("--goroutines", "2", "--rounds", "1", "--seconds", "0.05")
    table = rows(printed("go_client.py", "--checkout", str(ROOT), *few, "--folder", str(tmp_path)))
    for title in ("2 through the leader", "2 through a follower"):
        assert float(table[title][2]) > 0
    assert list(tmp_path.iterdir()) == []
