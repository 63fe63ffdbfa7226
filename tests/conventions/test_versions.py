import re
import tomllib
from typing import Any

import pytest
from packaging.requirements import Requirement

import lockd
from tests.compatibility.released import NoHistory, releases, unpack
from tests.conventions.sources import ROOT


def project(path: str) -> Any:
    return tomllib.loads((ROOT / path).read_text())["project"]


def test_both_distributions_and_the_module_have_one_version():
    daemon, client = project("pyproject.toml"), project("pyclient/pyproject.toml")
    assert daemon["version"] == client["version"] == lockd.__version__


def test_lockd_declares_the_dependencies_and_entry_points_of_its_bundled_client():
    """docs/adr/0024"""
    daemon, client = project("pyproject.toml"), project("pyclient/pyproject.toml")
    floors = dict(re.findall(r"^([\w-]+)>=([\d.]+)", "\n".join(daemon["dependencies"]), re.MULTILINE))
    for need in map(Requirement, client["dependencies"]):
        if need.marker is None or need.marker.evaluate():
            assert floors[need.name] in need.specifier
    assert client["optional-dependencies"].items() <= daemon["optional-dependencies"].items()
    assert client["entry-points"].items() <= daemon["entry-points"].items()


def test_the_changelog_has_a_section_for_this_version():
    assert f"## [{lockd.__version__}]" in (ROOT / "CHANGELOG.md").read_text()


@pytest.mark.external
@pytest.mark.parametrize("commit", releases())
def test_version_differs_from_every_released_version(commit, tmp_path):
    """`pip install -U git+URL` changes nothing where the installed version has the same number."""
    try:
        unpack(commit, tmp_path, "pyproject.toml")
    except NoHistory as error:
        pytest.skip(str(error))
    released = tomllib.loads((tmp_path / "pyproject.toml").read_text())["project"]["version"]
    assert lockd.__version__ != released, "raise the version in both pyproject.toml and in lockd/__init__.py"


def test_both_distributions_carry_the_same_licence():
    assert (ROOT / "LICENSE").read_text() == (ROOT / "pyclient" / "LICENSE").read_text()
