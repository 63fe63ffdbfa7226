"""requirements/ has a version of all that the two pyproject.toml ask for. `make lock` writes it."""

import re
import tomllib
from collections.abc import Iterator

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from scripts import floor
from tests.conventions.sources import ROOT

PROJECTS = ("pyproject.toml", "pyclient/pyproject.toml")
STALE = "requirements/ does not fit pyproject.toml: run `make lock`, and put what it writes into the same commit"


def project(path):
    return tomllib.loads((ROOT / path).read_text())


def locked(name):
    """Returns the names and versions in a lock file. A package may have a different version for each platform."""
    text = (ROOT / "requirements" / f"{name}.txt").read_text()
    return re.findall(r"^([a-z0-9-]+)==([^ ]+)", text, re.MULTILINE)


def asked_for_by_hand(name):
    """The packages that a pyproject.toml names, as far as the lock file says so."""
    text = (ROOT / "requirements" / f"{name}.txt").read_text()
    entries = re.split(r"\n(?=[a-z])", text)[1:]
    return {each.split("==")[0] for each in entries if "(pyproject.toml)" in each or "(pyclient/" in each}


def needs() -> Iterator[Requirement]:
    """Of both distributions, with all extras, but for what they ask of each other."""
    for path in PROJECTS:
        declared = project(path)["project"]
        for group in (declared["dependencies"], *declared["optional-dependencies"].values()):
            yield from (each for each in map(Requirement, group) if not each.name.startswith("lockd"))


def unmet(requirements, pins):
    def is_met(need):
        versions = [version for name, version in pins if name == canonicalize_name(need.name)]
        return any(need.specifier.contains(version, prereleases=True) for version in versions)

    return [str(each) for each in requirements if not is_met(each)]


def test_pinned_dependency_versions_satisfy_pyproject():
    assert unmet(needs(), locked("dev")) == [], STALE


def test_lock_file_has_no_requirement_removed_from_pyproject():
    assert asked_for_by_hand("dev") <= {canonicalize_name(each.name) for each in needs()}, STALE


def test_each_set_of_packages_only_adds_to_the_smaller_one():
    """`make test` must not replace a package under the nodes of `make run`."""
    assert set(locked("run")) < set(locked("demo")) < set(locked("dev")), STALE


def test_lock_file_of_the_demo_has_the_dependencies_of_the_workflow_services():
    extra = project("pyproject.toml")["project"]["optional-dependencies"]["workflows"]
    assert unmet(map(Requirement, extra), locked("demo")) == [], STALE


def test_build_dependencies_are_pinned_in_the_requirements_files():
    backends = [Requirement(each) for path in PROJECTS for each in project(path)["build-system"]["requires"]]
    assert unmet(backends, locked("build")) == [], STALE


def test_lock_file_of_the_floor_has_the_lower_bounds():
    own = project("pyproject.toml")["project"]["dependencies"]
    assert unmet(map(Requirement, [*floor.pins(), *floor.TOOLS, *own]), locked("floor")) == [], STALE


def test_floor_has_every_extra_of_the_client():
    assert set(project("pyclient/pyproject.toml")["project"]["optional-dependencies"]) <= set(floor.EXTRAS)


@pytest.mark.parametrize("name", sorted(path.stem for path in (ROOT / "requirements").glob("*.txt")))
def test_requirements_files_have_hashes_for_every_package_and_no_urls(name):
    text = (ROOT / "requirements" / f"{name}.txt").read_text()
    assert "://" not in text
    versions = re.findall(r"^[a-z0-9-]+==", text, re.MULTILINE)  # of one package perhaps two, for different Pythons
    assert len(re.findall(r"==\S+.* \\\n    --hash=sha256:", text)) == len(versions) > 0
