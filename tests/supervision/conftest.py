from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from lockd.testing import InProcessLockd
from tests.cli.shell import Shell


@pytest.fixture
def sh(tmp_path: Path, lockd_server: InProcessLockd) -> Iterator[Shell]:
    """Provides a shell whose `lockd` uses a real node in this process."""
    with closing(Shell(tmp_path, lockd_server.endpoint)) as shell:
        yield shell
