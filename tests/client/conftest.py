"""Provides fixtures for a fake node that requires TLS and an access token."""

import re
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.client.fake_node import FakeNode
from tests.client.guard import Guard
from tests.client.secured import TOKEN
from tests.support.certificates import CertificateAuthority

NEEDS_SERVER = re.compile(
    r"^from (lockd|tests\.support\.(cluster|load|node))\b|\blockd_server\b|^def .*\blockd_client\b", re.MULTILINE
)


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Leaves out the tests with a real node or its load generator where only the client is installed."""
    source = collection_path / "conftest.py" if collection_path.is_dir() else collection_path
    is_alone = find_spec("structlog") is None
    return True if is_alone and source.is_file() and NEEDS_SERVER.search(source.read_text()) else None


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    return CertificateAuthority(tmp_path / "pki")


@pytest.fixture
def token_file(tmp_path: Path) -> Path:
    path = tmp_path / "token"
    path.write_text(f"{TOKEN}\n")
    return path


@pytest.fixture
def node(authority: CertificateAuthority) -> Iterator[FakeNode]:
    with FakeNode(guard=Guard(tokens={TOKEN}, tls=authority.node(1))) as node:
        yield node
