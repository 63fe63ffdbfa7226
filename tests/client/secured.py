"""Provides constants and helpers for tests against the secured node in conftest.py."""

import os
from pathlib import Path

import grpc

from tests.client.fake_node import FakeNode

TOKEN = "lockd_" + "t" * 40
OTHER = "lockd_" + "o" * 40
LONG_S = 60.0  # the timeout of a call that is expected to time out
UNAUTHENTICATED = grpc.StatusCode.UNAUTHENTICATED


def replace(path: Path, content: str | bytes) -> None:
    """Replaces a file's contents atomically."""
    beside = path.with_name("beside")
    beside.write_bytes(content.encode() if isinstance(content, str) else content)
    os.replace(beside, path)


def used(node: FakeNode, token: str, method: str = "Stream") -> bool:
    return any(path.endswith(f"/{method}") and carried == token for path, carried in node.guard.seen)
