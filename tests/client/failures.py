"""Provides a helper for tests in which a call must fail without any effect."""

from collections.abc import Callable

import pytest

from lockd_client import OutcomeUnknown, Unavailable


def unavailable(call: Callable[[], object]) -> Unavailable:
    """Returns a call's Unavailable error. It retries after OutcomeUnknown, which a slow node can cause."""
    while True:
        try:
            with pytest.raises(Unavailable) as raised:
                call()
        except OutcomeUnknown:
            continue
        return raised.value
