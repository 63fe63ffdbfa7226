import re
import tomllib
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

import lockd
from lockd_client._renewal import header
from tests.compatibility.released import COMMITS, NoHistory, unpack
from tests.conventions.sources import ROOT
from tests.docs.runbooks.transcripts import CURRENT_BUILD

CHANGELOG = (ROOT / "CHANGELOG.md").read_text()
LISTED_RELEASES = re.findall(r"^\| ([\d.]+) \| `(\w+)` \|$", CHANGELOG, re.MULTILINE)


def project(path: str) -> Any:
    return tomllib.loads((ROOT / path).read_text())["project"]


def version_at(commit: str, folder: Path) -> Any:
    """Returns the version that a commit installs. It skips the test if git lacks that commit."""
    try:
        unpack(commit, folder, "pyproject.toml")
    except NoHistory as error:
        pytest.skip(str(error))
    return tomllib.loads((folder / "pyproject.toml").read_text())["project"]["version"]


def test_both_distributions_and_the_module_have_one_version():
    daemon, client = project("pyproject.toml"), project("pyclient/pyproject.toml")
    assert daemon["version"] == client["version"] == lockd.__version__
    assert lockd.__version__ == header.RELEASE


def test_lockd_declares_the_dependencies_and_entry_points_of_its_bundled_client():
    """docs/adr/0024"""
    daemon, client = project("pyproject.toml"), project("pyclient/pyproject.toml")
    floors = dict(re.findall(r"^([\w-]+)>=([\d.]+)", "\n".join(daemon["dependencies"]), re.MULTILINE))
    for need in map(Requirement, client["dependencies"]):
        if need.marker is None or need.marker.evaluate():
            assert floors[need.name] in need.specifier
    assert client["optional-dependencies"].items() <= daemon["optional-dependencies"].items()
    assert client["entry-points"].items() <= daemon["entry-points"].items()


@pytest.mark.parametrize("path", ["pyproject.toml", "pyclient/pyproject.toml"])
@pytest.mark.parametrize(
    ("library", "module", "demand"),
    [
        ("protobuf", "lockd_pb2.py", r"Protobuf Python Version: (.+)"),
        ("grpcio", "lockd_pb2_grpc.py", r"GRPC_GENERATED_VERSION = '(.+)'"),
    ],
)
def test_lower_bounds_exclude_the_versions_that_the_generated_code_rejects(path, library, module, demand):
    [demanded] = re.findall(demand, (ROOT / "pyclient/lockd_client/proto" / module).read_text())
    needs = [*project(path)["dependencies"], *project(path)["optional-dependencies"]["grpc"]]
    bounds = re.findall(rf"^{library}>=([\d.]+)", "\n".join(needs), re.MULTILINE)
    assert min(map(Version, bounds)) >= Version(demanded)


def test_the_changelog_has_a_section_for_this_version():
    assert f"## [{lockd.__version__}]" in CHANGELOG


def test_table_of_releases_starts_with_this_version_or_the_previous_one():
    """A commit cannot contain its own ID, so this version gets its row only in the commit after its release."""
    sections = re.findall(r"^## \[([\d.]+)\]", CHANGELOG, re.MULTILINE)
    version, _ = LISTED_RELEASES[0]
    assert version in sections[:2]


@pytest.mark.external
@pytest.mark.parametrize(("version", "commit"), LISTED_RELEASES)
def test_commit_in_the_table_of_releases_installs_its_version(version, commit, tmp_path):
    assert version_at(commit, tmp_path) == version


def test_manual_shows_no_commit_beside_this_version():
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    assert [page for page in pages if CURRENT_BUILD.search(page.read_text())] == []


@pytest.mark.external
@pytest.mark.parametrize("commit", COMMITS)
def test_version_differs_from_every_released_version(commit, tmp_path):
    """`pip install -U git+URL` changes nothing where the installed version has the same number."""
    released = version_at(commit, tmp_path)
    assert lockd.__version__ != released, "raise the version in both pyproject.toml and in lockd/__init__.py"


def test_both_distributions_carry_the_same_licence():
    assert (ROOT / "LICENSE").read_text() == (ROOT / "pyclient" / "LICENSE").read_text()
