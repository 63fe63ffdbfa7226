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
from tests.support.tiers import mostly_long

pytestmark = pytest.mark.slow

MIXED_KINDS = ["client", pytest.param("commands", marks=pytest.mark.long("mixes releases through the same client"))]


@pytest.mark.parametrize("kind", KINDS)
def test_program_runs_with_todays_client_and_node(kind: str, tmp_path: Path):
    with node(tmp_path, []) as cluster:
        run(kind, cluster, [])


@pytest.mark.parametrize("kind", MIXED_KINDS)
def test_released_program_works_with_todays_node(kind: str, tmp_path: Path, code_of: Callable[[str], Path]):
    code = code_of(NEWEST)
    with node(tmp_path, []) as cluster:
        imported, *unused = run(kind, cluster, as_released(code))
    assert imported.startswith(str(code))
    untested = unannounced([f"`{name}`" for name in unused], (ROOT / "CHANGELOG.md").read_text())
    assert untested == [], "use these in programs/client.py"


@pytest.mark.parametrize("kind", MIXED_KINDS)
def test_todays_program_works_with_a_released_node(kind: str, tmp_path: Path, code_of: Callable[[str], Path]):
    with node(tmp_path, as_released(code_of(NEWEST))) as cluster:
        run(kind, cluster, [])


@pytest.mark.parametrize("released_holds", mostly_long([True, False]))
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
