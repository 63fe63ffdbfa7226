"""Runs real nodes that have a Redis port."""

import contextlib
import json
from collections.abc import Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

from tests.support.cluster import Cluster
from tests.support.ports import free_port

HOST = "127.0.0.1"

UNCHECKED_WRITES: dict[str, Any] = {"redis": {"allow_unchecked_writes": True}}
"""The settings that allow the commands which do not compare a lock's value."""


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


@contextlib.contextmanager
def running_with_redis(folder: Path, size: int = 3, **options: Any) -> Iterator[RedisCluster]:
    """Starts a cluster, and yields it once every node knows the leader. The options are those of `Cluster`."""
    with RedisCluster(folder, size, **options) as cluster:
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster
