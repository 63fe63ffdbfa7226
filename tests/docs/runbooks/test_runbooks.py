"""Checks that the transcripts of the runbooks and of the upgrade show what the commands print."""

import re
from pathlib import Path

import pytest

from tests.compatibility.released import NoHistory, unpack
from tests.docs.runbooks import run
from tests.docs.runbooks.transcripts import BLOCK, matches
from tests.support.examples import section


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.external
@pytest.mark.linux
@pytest.mark.parametrize("scenario", run.SCENARIOS)
def test_runbook_commands_print_the_documented_output(scenario: str, tmp_path: Path) -> None:
    if scenario.startswith("upgrade"):
        try:
            unpack(run.RELEASE_0_12, tmp_path, "pyproject.toml")
        except NoHistory as error:
            pytest.skip(str(error))
    # Only these runbooks copy secrets. `make suite NAME=runbooks` replaces the secrets before the others too.
    assert run.run(scenario, rotations=2 if scenario == "lost-hosts" else 0) == 0


def test_every_step_of_the_pages_belongs_to_a_scenario() -> None:
    pages = ("runbooks.md", "operations/security.md", "operations/upgrading.md")
    steps = {block[2] for page in pages for block in BLOCK.finditer(section(page))}
    assert steps == set(re.findall(r'\.follow\("(.+?)"\)', Path(run.__file__).read_text()))


def test_comparison_ignores_times_and_the_leader_but_not_the_number_of_nodes() -> None:
    shown = "3 of 3 nodes are up for 2m05s; node 1 is the leader\n"
    assert matches(shown, "3 of 3 nodes are up for 1.5s;\n  node 2 is the leader\n")
    assert not matches(shown, "2 of 3 nodes are up for 2m05s; node 1 is the leader\n")


def test_ellipsis_after_a_version_stands_for_a_commit_only_on_the_same_line() -> None:
    assert matches("db1  1.2.3 …  ready\n", "db1  1.2.3 0123abcd  ready\n")
    assert matches("from lockd 1.2.3\n…\n", "from lockd 1.2.3\nNext steps:\n")
