"""Provides the fixtures for the state machine's tests."""

import pytest

from tests.machine.driver import Machine


@pytest.fixture
def machine() -> Machine:
    """Returns a state machine in epoch 1, with the clock at 0 and no locks held."""
    return Machine()
