"""Runs blocking calls in threads, so that the test itself stays free to advance the clock."""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

Call = Callable[..., "Future[Any]"]


@pytest.fixture
def in_thread(lockd_server) -> Iterator[Call]:
    """Makes a call in a thread of its own."""
    with ThreadPoolExecutor(8) as pool:
        yield pool.submit
        lockd_server.close()  # This ends the calls that are still waiting.
