"""Keeps the tests that run the code of older releases out of the gate, which runs that of the newest one."""

from collections.abc import Iterable
from typing import Any

import pytest

from tests.compatibility.released import NEWEST


def release_case(commit: str, *values: object) -> Any:
    """Returns a case for `parametrize`, which is marked as `long` unless the commit is the newest release."""
    return pytest.param(commit, *values, marks=() if commit == NEWEST else pytest.mark.long("runs an older release"))


def long_unless_newest(commits: Iterable[str]) -> list[Any]:
    return [release_case(commit) for commit in commits]
