"""Checks that docs/reference/configuration.md lists every field with its actual default and range."""

import re
from collections.abc import Iterator

import pytest
import yaml

from lockd.config import cluster_file, redis, security
from lockd.config.cluster_file import parse
from lockd.config.validate import RANGES
from lockd_client._config import settings
from scripts.manual.settings import numbers
from tests.cli.command import ROOT

PAGE = (ROOT / "docs" / "reference/configuration.md").read_text()


def rows() -> Iterator[list[str]]:
    """Yields the cells of each table row on the page."""
    for line in PAGE.splitlines():
        if line.startswith("| `"):
            yield [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]


def test_documented_defaults_and_ranges_match_the_code() -> None:
    found = [row[:4] for row in rows() if row[0].strip("`") in RANGES]
    assert found == [number.cells() for number in numbers()]


def test_documented_configuration_fields_match_the_code() -> None:
    numbers = {name for name in RANGES if "." not in name}
    nodes, top = set(cluster_file._NODE_FIELDS), set(cluster_file._FIELDS) - numbers - {"nodes", "limits", "history"}
    sections = {f"tls.{name}" for name in security._TLS_FIELDS} | {f"auth.{name}" for name in security._AUTH_FIELDS}
    sections |= {f"redis.{name}" for name in redis._FIELDS}
    documented = {row[0].strip("`") for row in rows()}
    expected = nodes | top | sections | set(security._TOKEN_FIELDS) | set(RANGES) | set(settings._FIELDS)
    assert {name for name in documented if name.islower()} == expected
    variables = {row[1].partition("`")[2].partition("`")[0] for row in rows() if row[0].strip("`") in settings._FIELDS}
    assert {f"LOCKD_{name.upper()}" for name in settings._FIELDS} <= variables


@pytest.mark.parametrize("text", re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL))
def test_documented_examples_are_valid_cluster_files(text: str) -> None:
    assert yaml.safe_load(text)
    assert parse(text, "cluster.yml").nodes
