"""Programs that follow the newest release's manual run today, also beside that release's nodes and clients."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.interfaces import unannounced
from tests.compatibility.released import NEWEST, ROOT, as_released
from tests.compatibility.running import KINDS, PROGRAMS, environment, node, run
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", KINDS)
def test_program_runs_with_todays_client_and_node(kind: str, tmp_path: Path):
    with node(tmp_path, []) as cluster:
        run(kind, cluster, [])


def test_released_clients_work_with_todays_node(tmp_path: Path, code_of: Callable[[str], Path]):
    code = code_of(NEWEST)
    with node(tmp_path, []) as cluster:
        client, *unused = run("client", cluster, as_released(code))
        (commands,) = run("commands", cluster, as_released(code))
    assert client.startswith(str(code))
    assert commands.startswith(str(code))
    untested = unannounced([f"`{name}`" for name in unused], (ROOT / "CHANGELOG.md").read_text())
    assert untested == [], "use these in programs/client.py"


def test_todays_clients_work_with_a_released_node(tmp_path: Path, code_of: Callable[[str], Path]):
    with node(tmp_path, as_released(code_of(NEWEST))) as cluster:
        for kind in KINDS:
            run(kind, cluster, [])


@pytest.mark.parametrize("released_holds", [True, False])
def test_released_and_current_drop_in_adapters_interoperate(
    released_holds: bool, tmp_path: Path, code_of: Callable[[str], Path]
):
    """The released drop-in adapters and today's must use the same lock names and the same fencing marks."""
    sides = [as_released(code_of(NEWEST)), []]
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
