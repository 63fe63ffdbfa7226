from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from lockd.cli.output import hints
from lockd.testing import InProcessLockd
from tests.cli.shell import Shell
from tests.client.fake_node import FakeNode
from tests.support.eventually import TIMEOUT_S
from tests.support.time_zones import midday_zone, time_zone


@pytest.fixture(autouse=True)
def _midday() -> Iterator[None]:
    """Makes the output independent of the computer's time zone, and of the hour at which the tests run."""
    with time_zone(midday_zone()):
        yield


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with FakeNode() as node:
        yield node


@pytest.fixture
def stderr_is_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes suggested commands complete, as they are on a terminal."""
    monkeypatch.setattr(hints, "is_terminal", lambda _: True)


@pytest.fixture
def prompt_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes `lockd backup` wait for every node's status, so that a stall does not change which node it chooses."""
    monkeypatch.setattr("lockd.cli.backup.source.PROMPT_S", TIMEOUT_S)


@pytest.fixture
def sh(request: pytest.FixtureRequest, tmp_path: Path, lockd_server: InProcessLockd) -> Iterator[Shell]:
    """Provides a shell whose `lockd` uses a real node in this process."""
    forks = request.node.get_closest_marker("forked_lockd") is not None
    with closing(Shell(tmp_path, lockd_server.endpoint, forks=forks)) as shell:
        yield shell
