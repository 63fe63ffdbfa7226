"""Keeps a stall of the machine from using up a link's timeouts, which it measures on its event loop."""

from typing import Any

import pytest

from tests.support.event_loops import STALL_FREE_BACKEND


@pytest.fixture
def anyio_backend() -> tuple[str, dict[str, Any]]:
    return STALL_FREE_BACKEND
