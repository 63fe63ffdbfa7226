from collections.abc import Iterator
from pathlib import Path

import pytest

from lockd_client import LockdClient
from tests.workflows.handover.site import Site


@pytest.fixture
def site(tmp_path: Path, lockd_client: LockdClient) -> Iterator[Site]:
    site = Site(tmp_path, lockd_client)
    yield site
    assert list(lockd_client.list()) == []
