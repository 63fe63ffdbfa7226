"""Provides a fixture for the folders whose tests configure structlog."""

from collections.abc import Iterator

import pytest
import structlog


@pytest.fixture(autouse=True)
def restored_structlog() -> Iterator[None]:
    """Undoes what a command such as `lockd serve` has configured in this process."""
    config = structlog.get_config() if structlog.is_configured() else None
    yield
    structlog.reset_defaults()
    if config:
        structlog.configure(**config)
