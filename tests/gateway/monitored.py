"""A whole node in this process, as the daemon runs it, with its gRPC and HTTP ports on loopback."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any

import httpx
from prometheus_client.parser import text_string_to_metric_families

from lockd.config import Auth, Compaction, Config, Limits, NodeAddress, Timing
from lockd.daemon.node import Node
from lockd.persistence.memory import MemoryShelf, MemoryStore
from tests.support.eventually import async_eventually
from tests.support.node import WITHIN_S

HOST = "127.0.0.1"

Labels = frozenset[tuple[str, str]]


class Metrics:
    """What /metrics said."""

    def __init__(self, text: str) -> None:
        self.samples: dict[str, dict[Labels, float]] = {}
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                self.samples.setdefault(sample.name, {})[frozenset(sample.labels.items())] = sample.value

    def value(self, name: str, /, **labels: str) -> float:
        return self.samples[name][frozenset(labels.items())]

    def by(self, name: str, *labels: str) -> dict[Any, float]:
        """The values that are not 0, by these labels."""
        found = {}
        for each, value in self.samples.get(name, {}).items():
            if value:
                values = tuple(dict(each)[label] for label in labels)
                found[values if len(labels) > 1 else values[0]] = value
        return found


async def metrics(http: httpx.AsyncClient, headers: Mapping[str, str] | None = None) -> Metrics:
    answer = await http.get("/metrics", headers=headers)
    assert answer.status_code == 200, answer.text
    return Metrics(answer.text)


async def until(http: httpx.AsyncClient, name: str, value: float, /, **labels: str) -> Metrics:
    """The metrics, once this one has this value."""
    found = Metrics("")

    async def is_so() -> Any:
        nonlocal found
        found = await metrics(http)
        return found.samples.get(name, {}).get(frozenset(labels.items()), 0) == value

    await async_eventually(is_so, WITHIN_S)
    return found


@asynccontextmanager
async def whole(*, auth: Auth | None = None, leads: bool = True, **limits: int) -> AsyncIterator[tuple[Node, Any]]:
    """And a client of its HTTP port. leads: else it is one of two nodes, and never reaches the other."""
    nodes = tuple(
        NodeAddress(id=id, host=HOST, port=0, http_port=0, peer_port=0 if id == 1 else 1) for id in (1, 2)[: 2 - leads]
    )
    config = Config(
        me=nodes[0],
        nodes=nodes,
        listen_host=HOST,
        listen_port=0,
        http=(HOST, 0),
        data_dir=None,
        persistence="memory",
        insecure=True,
        timing=Timing(),
        compaction=Compaction(),
        limits=Limits(**limits),
        auth=auth,
    )
    with ThreadPoolExecutor(1) as worker:
        node = Node(config, MemoryStore(), MemoryShelf(), worker, lambda: config)
        running = asyncio.ensure_future(node.run())
        try:
            await async_eventually(lambda: running.done() or (node.port and node.http_port), WITHIN_S)
            base = f"http://{HOST}:{node.http_port}"
            async with httpx.AsyncClient(base_url=base, timeout=WITHIN_S, trust_env=False) as http:
                if leads:
                    await async_eventually(lambda: node.replica.reaches_leader, WITHIN_S)
                yield node, http
        finally:
            node.stop()
            await running
