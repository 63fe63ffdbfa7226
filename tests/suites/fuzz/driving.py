"""Draws examples from Hypothesis for a fixed length of time."""

import time
import warnings
from collections.abc import Callable
from contextlib import suppress

from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import seed as seeded
from hypothesis import strategies as st
from hypothesis.errors import HypothesisWarning

EXAMPLES_A_ROUND = 200


class _TimeIsUp(BaseException):
    """Ends a round early, so that Hypothesis stops generating examples. It would take an Exception for a failure."""


def weighted[T](*choices: tuple[int, st.SearchStrategy[T]]) -> st.SearchStrategy[T]:
    """Chooses among strategies in proportion to their weights. Hypothesis's own one_of() flattens nested choices."""
    places = [place for place, (weight, _) in enumerate(choices) for _ in range(weight)]
    return st.sampled_from(places).flatmap(lambda place: choices[place][1])


def drive[T](strategy: st.SearchStrategy[T], body: Callable[[T], None], *, seed: int, until: float) -> int:
    """Calls `body` with one example after another until the monotonic time `until`, and returns the number of examples.

    `body` must not raise.
    """
    count = 0

    def run(example: T) -> None:
        nonlocal count
        if time.monotonic() >= until:
            raise _TimeIsUp
        count += 1
        body(example)

    rounds = 0
    while time.monotonic() < until:
        quiet = settings(
            max_examples=EXAMPLES_A_ROUND,
            database=None,
            deadline=None,
            phases=[Phase.generate],
            suppress_health_check=list(HealthCheck),
        )
        with warnings.catch_warnings(), suppress(_TimeIsUp):
            # The repr of a strategy for a whole protocol is huge, but nobody reads it.
            warnings.filterwarnings("ignore", "Generating overly large repr", HypothesisWarning)
            seeded(seed * 1_000_000 + rounds)(quiet(given(strategy)(run)))()
        rounds += 1
    return count
