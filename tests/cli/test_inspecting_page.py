"""Checks that docs/locks/inspecting.md shows what `lockd explain` prints."""

import re
import threading

import pytest

from lockd.testing import InProcessLockd
from lockd_client import LockdClient
from tests.cli.command import run
from tests.conventions.sources import ROOT

pytestmark = pytest.mark.slow

SHOWN = re.compile(r"^\$ lockd explain (\S+)\n(.*?)^```$", re.DOTALL | re.MULTILINE)


def report(client: LockdClient) -> None:
    """Acquires nightly-report, and then waits for db/main."""
    session = client.open_session(ttl=30)
    with session, client.lock("nightly-report", owner="bob@host2", reason="report", session=session):
        client.lock("db/main", owner="bob@host2", reason="report", session=session).acquire()


def test_explain_prints_the_documented_output(lockd_server: InProcessLockd) -> None:
    ada, bob, eve = (lockd_server.client() for _ in range(3))
    with ada.lock("db/main", owner="ada@host1", reason="backup", ttl=30):
        reporting = threading.Thread(target=report, args=(bob,))
        reporting.start()
        lockd_server.until_waiting("db/main")
        waiting = threading.Thread(target=eve.lock("nightly-report", owner="eve@host3", reason="report").acquire)
        waiting.start()
        lockd_server.until_waiting("nightly-report")
        lockd_server.advance(125)
        name, shown = SHOWN.findall((ROOT / "docs" / "locks/inspecting.md").read_text())[0]
        said = run(lockd_server.endpoint, "explain", name).stdout
    reporting.join()
    waiting.join()
    assert said == shown
