"""Defines lockd's pytest fixtures. pytest loads this plugin in every run, so each fixture imports what it needs."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from lockd.testing.in_process import InProcessLockd
    from lockd_client import AsyncLockdClient, LockdClient


@pytest.fixture
def lockd_server() -> Iterator["InProcessLockd"]:
    """Provides a fresh in-process lockd, whose clock stands still until advance() is called."""
    from lockd.testing.in_process import InProcessLockd

    with InProcessLockd() as lockd:
        yield lockd


@pytest.fixture
def lockd_client(lockd_server: "InProcessLockd") -> "LockdClient":
    """Provides a client of lockd_server, which is closed together with the server."""
    return lockd_server.client()


@pytest.fixture
def lockd_async_client(lockd_server: "InProcessLockd") -> "AsyncLockdClient":
    """Provides an asyncio client of lockd_server, which is closed together with the server."""
    return lockd_server.async_client()
