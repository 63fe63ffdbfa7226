"""Programs that were written for a release still run with today's client and with today's nodes."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.compatibility.markers import long_unless_newest, release_case
from tests.compatibility.released import as_released, distinct_releases
from tests.compatibility.running import KINDS, environment, node, program_of, run
from tests.support.cluster import running
from tests.support.eventually import TIMEOUT_S

pytestmark = pytest.mark.slow


def distinct_programs() -> list[tuple[str, str]]:
    """Returns each program once, as the newest release that uses it and its kind."""
    programs = {program_of(commit, f"{kind}.py"): (commit, kind) for commit in distinct_releases() for kind in KINDS}
    return list(programs.values())


@pytest.mark.parametrize(("commit", "kind"), [release_case(*each) for each in distinct_programs()])
def test_programs_written_for_an_earlier_release_run_with_the_current_client_and_server(
    commit: str, kind: str, tmp_path: Path
):
    with node(tmp_path, []) as cluster:
        run(commit, kind, cluster, [])


@pytest.mark.parametrize("commit", long_unless_newest(distinct_releases()))
def test_the_released_clients_work_with_todays_node(commit: str, tmp_path: Path, code_of: Callable[[str], Path]):
    """With --all, the program also checks that it uses everything that the released clients offer."""
    code = code_of(commit)
    with node(tmp_path, []) as cluster:
        assert run(commit, "client", cluster, as_released(code), "--all").startswith(str(code))
        assert run(commit, "commands", cluster, as_released(code)).startswith(str(code))


@pytest.mark.parametrize("commit", long_unless_newest(distinct_releases()))
def test_todays_clients_work_with_a_released_node(commit: str, tmp_path: Path, code_of: Callable[[str], Path]):
    with node(tmp_path, as_released(code_of(commit))) as cluster:
        for kind in KINDS:
            run(commit, kind, cluster, [])


@pytest.mark.parametrize("released_holds", [True, False])
@pytest.mark.parametrize("commit", long_unless_newest(distinct_releases()))
def test_released_and_current_drop_in_adapters_interoperate(
    commit: str, released_holds: bool, tmp_path: Path, code_of: Callable[[str], Path]
):
    """The released drop-in adapters and today's must use the same lock names and the same fencing marks."""
    sides = [as_released(code_of(commit)), []]
    holding, meeting = sides if released_holds else reversed(sides)
    with running(tmp_path, size=1) as cluster:

        def command(under: list[str], what: str) -> list[str]:
            return [
                *under,
                sys.executable,
                str(program_of(commit, "dropins.py")),
                *cluster.endpoints(),
                str(tmp_path),
                what,
            ]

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
