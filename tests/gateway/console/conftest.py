"""Provides one browser and one node for all tests of a file, because both take long to start.

If the file uses the fixture `night` as a whole, the node has the history of a made-up night.
Set NIGHT_HOLDS=100000 to test with a night of full size.
"""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import Browser, Page

from lockd_client import LockdClient
from tests.gateway.console.browsing import Nodes, browser, looking
from tests.support.night import Night

NIGHT_HOLDS = int(os.environ.get("NIGHT_HOLDS", "200"))


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as found:
        yield found


@pytest.fixture(scope="module")
def night() -> Night:
    return Night(NIGHT_HOLDS, names=16 if NIGHT_HOLDS < 1000 else 100)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Nodes]:
    with Nodes(tmp_path_factory.mktemp("node"), 1) as cluster, ThreadPoolExecutor(1) as thread:
        if "night" in request.fixturenames:
            night = request.getfixturevalue("night")
            thread.submit(night.write, cluster.nodes[1].data).result()  # Playwright has the main thread's event loop.
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster


@pytest.fixture
def client(node: Nodes) -> Iterator[LockdClient]:
    """Yields a client of the node, and breaks the locks that the test has left."""
    with node.client() as found:
        yield found
    with node.client() as found:
        for token in {holder.token for holder in found.list()}:
            node.post("unlock", token=token, force=True, reason="the test has ended")


@pytest.fixture
def page(chromium: Browser, node: Nodes) -> Iterator[Page]:
    with looking(chromium, node.url()) as found:
        yield found
