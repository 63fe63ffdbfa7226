"""Runs simulations in another process, because they silence its log."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from itertools import repeat
from multiprocessing import get_context

import click
import pytest

from tests.suites.simulation.mutants import Mutants
from tests.suites.simulation.run import Simulate, silence

SEEDS_MAX = 100


@pytest.fixture(scope="module")
def simulator() -> Iterator[ProcessPoolExecutor]:
    with ProcessPoolExecutor(1, get_context("spawn"), silence) as pool:
        yield pool


@pytest.fixture(scope="module")
def run_seeds(simulator: ProcessPoolExecutor) -> Callable[..., Counter[str]]:
    """Returns a function that asserts that these seeds pass, and returns how often each thing happened in them."""

    def run(simulate: Simulate, seeds: Iterable[int], nodes: int) -> Counter[str]:
        totals: Counter[str] = Counter()
        for result in simulator.map(simulate, seeds, repeat(nodes)):
            assert not result.failure
            totals += result.counts
        return totals

    return run


@pytest.fixture(scope="module")
def is_detected(simulator: ProcessPoolExecutor) -> Callable[..., bool]:
    """Returns a function that tries seeds from `first` until one fails with the mutant."""

    def search(simulate: Simulate, mutants: Mutants, name: str, first: int) -> bool:
        for seed in range(first, first + SEEDS_MAX):
            result = simulator.submit(simulate, seed, mutants[name][1], name).result()
            if result.failure:
                assert not result.is_misfit, result.failure
                click.echo(f"{name}: first exposed by seed {seed}")  # `pytest -rP` shows this, for FIRST_SEEDS
                return True
        return False

    return search
