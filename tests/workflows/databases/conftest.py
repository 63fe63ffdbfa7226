from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import scratch_folder


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Yields a folder that is in memory if possible. test_sqlite_crashes.py checks the syncs on a model of a disk."""
    with scratch_folder("databases-") as folder:
        yield Path(folder).resolve()
