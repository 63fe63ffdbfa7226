"""Chooses the releases that the gate tests. `.ci/run --all` tests every release."""

from collections.abc import Iterable, Sequence
from typing import Any

import pytest

from tests.compatibility.released import NEWEST
from tests.support.tiers import mostly_long


def release_case(commit: str, *values: object) -> Any:
    """Returns a case for `parametrize`, which is marked as `long` unless the commit is the newest release."""
    return pytest.param(commit, *values, marks=() if commit == NEWEST else pytest.mark.long("runs an older release"))


def long_unless_newest(commits: Iterable[str]) -> list[Any]:
    return [release_case(commit) for commit in commits]


def long_unless_oldest_or_newest(cases: Sequence[Any]) -> list[Any]:
    """Returns cases of stored data for `parametrize`, given from the oldest release to the newest.

    The gate keeps the oldest, which needs every migration, and the newest, which has every kind of state.
    """
    return [*mostly_long(cases[:-1]), cases[-1]]
