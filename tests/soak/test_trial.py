"""Runs a short `make trial`, with each operation at least once."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.soak.hosts import Clock
from tests.soak.operations import RELEASE
from tests.soak.run import started


@pytest.mark.external
def test_no_lock_is_lost_during_maintenance_operations(tmp_path: Path, code_of: Callable[[str], Path]) -> None:
    if Clock.library() is None:
        pytest.skip("libfaketime is not installed")
    with started(tmp_path, seed=1, locks_per_second=30, released=code_of(RELEASE)) as trial:
        trial.run()
        trial.end()
    assert trial.load.ledger.grants
