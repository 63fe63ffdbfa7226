"""Spares the tests of real nodes from waiting, and from keeping both cores busy while they wait."""

import sys

import pytest

from tests.support.eventually import eventually
from tests.support.load import Load

POLLS_OFTEN = """
import sys
import lockd.cli, lockd.daemon.node

lockd.daemon.node.POLL_INTERVAL_S = 0.1
_python, _m, _lockd, *arguments = sys.argv[1:]
lockd.cli.main(arguments)
"""

LIGHT_S = 0.5
"""Under a light load, each caller starts a round after this many seconds."""

UNDER_FULL_LOAD = pytest.mark.long("repeats a scenario under full load")


def polling_often(_id: int) -> list[str]:
    """Returns the wrapper command for a node that checks its files ten times a second instead of once."""
    return [sys.executable, "-c", POLLS_OFTEN]


class PacedLoad(Load):
    """A load whose callers do not wait for their interval when the test waits for them."""

    def wait_for_progress(self) -> None:
        """Waits until every caller has begun and finished another round, and asserts that no round has failed."""
        self.hurry()
        eventually(lambda: self.failures or not self.lagging())
        assert self.failures == [], self.failures
