"""Chooses the releases that the gate tests. `.ci/run --all` tests every release."""

from collections.abc import Sequence
from typing import Any

from tests.support.tiers import mostly_long


def long_unless_oldest_or_newest(cases: Sequence[Any]) -> list[Any]:
    """Returns cases of stored data for `parametrize`, given from the oldest release to the newest.

    The gate keeps the oldest, which needs every migration, and the newest, which has every kind of state.
    """
    return [*mostly_long(cases[:-1]), cases[-1]]
