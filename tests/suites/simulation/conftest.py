"""Provides the search for a seed that exposes a mutant."""

from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import click
import pytest

from tests.suites.simulation.mutants import Mutants
from tests.suites.simulation.run import Simulate, silence

SEEDS_MAX = 100


@pytest.fixture(scope="session")
def is_detected() -> Iterator[object]:
    """Returns a function that tries seeds from `first` until one fails with the mutant.

    The simulations run in another process, because they silence its log.
    """
    with ProcessPoolExecutor(1, get_context("spawn"), silence) as pool:

        def search(simulate: Simulate, mutants: Mutants, name: str, first: int) -> bool:
            for seed in range(first, first + SEEDS_MAX):
                result = pool.submit(simulate, seed, mutants[name][1], name).result()
                if result.failure:
                    assert not result.is_misfit, result.failure
                    click.echo(f"{name}: first exposed by seed {seed}")  # `pytest -rP` shows this, for FIRST_SEEDS
                    return True
            return False

        yield search
