"""A workflow service announces that it is running out of connections."""

import socket
from pathlib import Path

import pytest
from structlog.testing import CapturingLogger

from lockd.serving.metrics import capacity
from lockd.workflows.serving import server
from tests.support.eventually import async_eventually
from tests.workflows.serving.service import serving

pytestmark = pytest.mark.slow


async def test_service_logs_that_its_port_is_nearly_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = CapturingLogger()
    monkeypatch.setattr(capacity, "log", log)
    monkeypatch.setattr(capacity, "WARNING_RATIO", 0)
    monkeypatch.setattr(server, "POLL_S", 0.01)
    async with serving(tmp_path) as service:
        with socket.create_connection(("127.0.0.1", service.server.grpc_port)):
            await async_eventually(lambda: log.calls)
    assert "grpc connections, of at most" in log.calls[0].args[0]
