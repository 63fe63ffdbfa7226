"""Keeps the tests that run the code of older releases out of the gate, which runs that of the newest one."""

from collections.abc import Iterable
from typing import Any

import pytest

from tests.compatibility.released import NEWEST


def long_unless_newest(commits: Iterable[str]) -> list[Any]:
    """Returns the commits as cases for `parametrize`, and marks all but the newest release as `long`."""
    older = pytest.mark.long("runs an older release")
    return [pytest.param(commit, marks=() if commit == NEWEST else older) for commit in commits]
