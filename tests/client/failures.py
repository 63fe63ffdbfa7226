"""Provides a helper for tests in which a call must fail without any effect."""

from collections.abc import Callable

import pytest

from lockd_client import OutcomeUnknown, Unavailable

ATTEMPTS = 10


def unavailable(call: Callable[[], object]) -> Unavailable:
    """Returns a call's Unavailable error. It retries after OutcomeUnknown, which a slow node can cause."""
    for _ in range(ATTEMPTS):
        try:
            with pytest.raises(Unavailable) as raised:
                call()
        except OutcomeUnknown:
            continue
        return raised.value
    raise AssertionError(f"the call raised OutcomeUnknown {ATTEMPTS} times instead of Unavailable")
