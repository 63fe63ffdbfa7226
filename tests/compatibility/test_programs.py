"""Programs that follow the newest release's manual run today, also beside the nodes and clients of other releases."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.interfaces import unannounced
from tests.compatibility.markers import long_unless_newest
from tests.compatibility.released import NEWEST, OLDEST_PEER, ROOT, as_released
from tests.compatibility.running import KINDS, PROGRAMS, environment, node, run
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow

OLDEST_AND_NEWEST = long_unless_newest([OLDEST_PEER, NEWEST])


@pytest.mark.parametrize("kind", KINDS)
def test_program_runs_with_todays_client_and_node(kind: str, tmp_path: Path):
    with node(tmp_path, []) as cluster:
        run(kind, cluster, [])


@pytest.mark.parametrize("commit", OLDEST_AND_NEWEST)
def test_released_clients_work_with_todays_node(commit: str, tmp_path: Path, code_of: Callable[[str], Path]):
    code = code_of(commit)
    with node(tmp_path, []) as cluster:
        client, *unused = run("client", cluster, as_released(code), *([] if commit == NEWEST else ["--old-client"]))
        (commands,) = run("commands", cluster, as_released(code))
    assert client.startswith(str(code))
    assert commands.startswith(str(code))
    if commit == NEWEST:  # An older client also has names that were removed since.
        untested = unannounced([f"`{name}`" for name in unused], (ROOT / "CHANGELOG.md").read_text())
        assert untested == [], "use these in programs/client.py"


@pytest.mark.parametrize("commit", OLDEST_AND_NEWEST)
def test_todays_clients_work_with_a_released_node(commit: str, tmp_path: Path, code_of: Callable[[str], Path]):
    with node(tmp_path, as_released(code_of(commit))) as cluster:
        for kind in KINDS:
            run(kind, cluster, [])


@pytest.mark.parametrize("released_holds", [True, False])
@pytest.mark.parametrize("commit", OLDEST_AND_NEWEST)
def test_released_and_current_drop_in_adapters_interoperate(
    commit: str, released_holds: bool, tmp_path: Path, code_of: Callable[[str], Path]
):
    """The released drop-in adapters and today's must use the same lock names and the same fencing marks."""
    sides = [as_released(code_of(commit)), []]
    holding, meeting = sides if released_holds else reversed(sides)
    with running(tmp_path, size=1) as cluster:

        def command(under: list[str], what: str) -> list[str]:
            return [*under, sys.executable, str(PROGRAMS / "dropins.py"), *cluster.endpoints(), str(tmp_path), what]

        with subprocess.Popen(
            command(holding, "hold"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment(cluster)
        ) as holder:
            assert holder.stdout is not None
            assert holder.stdout.readline() == b"holds\n"
            subprocess.run(command(meeting, "meet"), env=environment(cluster), check=True, timeout=TIMEOUT_S)
            holder.communicate(timeout=TIMEOUT_S)
        assert holder.returncode == 0
        with cluster.client() as client:
            assert list(client.list()) == []
