"""Runs real nodes that have a Redis port."""

import contextlib
import itertools
import json
from collections.abc import Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

from tests.support.cluster import Cluster
from tests.support.ports import free_port
from tests.support.proxy import Proxy

HOST = "127.0.0.1"


class RedisCluster(Cluster):
    """A cluster in which every node has a Redis port."""

    @cached_property
    def redis_ports(self) -> dict[int, int]:
        return {id: free_port() for id in self.nodes}

    def _yaml_form(self, settings: Mapping[str, object]) -> str:
        form = json.loads(super()._yaml_form(settings))
        for node in form["nodes"]:
            node["redis_port"] = self.redis_ports[node["id"]]
        return json.dumps(form, indent=2)


class DivisibleCluster(RedisCluster):
    """A cluster whose nodes reach each other through proxies, so that one can be cut off from its peers alone."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(folder)
        self.http_ports = {id: free_port() for id in self.nodes}
        pairs = itertools.permutations(self.nodes, 2)
        self._links = {pair: stack.enter_context(Proxy(self.nodes[pair[1]].peer_port)) for pair in pairs}

    def command(self, id: int) -> list[str]:
        """Gives each node a file of its own, in which the peers have the addresses of its proxies."""
        form = json.loads(self.file.read_text())
        for node in form["nodes"]:
            node["http_port"] = self.http_ports[node["id"]]
            if node["id"] != id:
                node["peer_port"] = self._links[id, node["id"]].port
        own = self.folder / f"cluster{id}.yml"
        own.write_text(json.dumps(form))
        return [str(own) if word == str(self.file) else word for word in super().command(id)]

    @contextlib.contextmanager
    def cut_off(self, id: int) -> Iterator[None]:
        """Drops everything between a node and its peers for the duration of the block. Clients still reach it."""
        with contextlib.ExitStack() as stack:
            for pair, link in self._links.items():
                if id in pair:
                    stack.enter_context(link.blocked())
            yield


@contextlib.contextmanager
def running_with_redis(folder: Path, size: int = 3, **options: Any) -> Iterator[RedisCluster]:
    """Starts a cluster, and yields it once every node knows the leader. The options are those of `Cluster`."""
    with RedisCluster(folder, size, **options) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster
