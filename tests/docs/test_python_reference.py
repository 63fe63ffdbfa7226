"""Checks that the reference covers the client's public names, and that their docstrings explain every argument."""

import inspect
import re
from dataclasses import fields, is_dataclass

import pytest

import lockd_client
from lockd_client import cluster, explanations, values
from tests.conventions.sources import ROOT

CLASSES = ("LockdClient", "Lock", "Session", "AsyncLockdClient", "AsyncLock", "AsyncSession")
METHODS = {
    f"{name}.{attribute}": member
    for name in CLASSES
    for attribute, member in inspect.getmembers(getattr(lockd_client, name))
    if inspect.isfunction(member) and (not attribute.startswith("_") or (attribute == "__init__" and "Client" in name))
}
RESULTS = {
    name: result
    for module in (values, cluster, explanations)
    for name in lockd_client.__all__
    if is_dataclass(result := getattr(module, name, None))
}


def explained(documented: object, heading: str) -> set[str]:
    """Returns the names in one section of a docstring, such as "Args"."""
    section = (inspect.getdoc(documented) or "").partition(f"\n{heading}:\n")[2].partition("\n\n")[0]
    return set(re.findall(r"^    \**(\w+): ", section, re.MULTILINE))


def test_python_api_reference_lists_every_public_name_once() -> None:
    listed = re.findall(r"^### (\w+)$", (ROOT / "docs" / "reference/python-api.md").read_text(), re.M)
    assert sorted(listed) == sorted(lockd_client.__all__)


@pytest.mark.parametrize("name", METHODS)
def test_client_method_docstrings_describe_every_argument(name: str) -> None:
    assert explained(METHODS[name], "Args") == set(inspect.signature(METHODS[name]).parameters) - {"self"}


@pytest.mark.parametrize("name", RESULTS)
def test_client_result_class_docstrings_describe_every_field(name: str) -> None:
    result = RESULTS[name]
    assert explained(result, "Attributes") == {field.name for field in fields(result)}
