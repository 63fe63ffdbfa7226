"""Provides the fixtures and Hypothesis profiles for the state machine's tests.

HYPOTHESIS_PROFILE=deep runs twenty times as many examples, including long runs, and takes minutes instead of seconds:

    HYPOTHESIS_PROFILE=deep make test-all ARGS='tests/machine/test_model.py -o faulthandler_timeout=0'
"""

import os

import pytest
from hypothesis import settings

from tests.machine.driver import Machine

settings.register_profile("machine", settings.get_profile("untimed"), max_examples=100)
settings.register_profile("deep", settings.get_profile("untimed"), max_examples=2_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "machine"))


@pytest.fixture
def machine() -> Machine:
    """Returns a state machine in epoch 1, with the clock at 0 and no locks held."""
    return Machine()
