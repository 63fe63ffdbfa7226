"""Configures clusters for the hosts of a `Network`."""

import json
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path

from tests.suites.faults.network import HOST_ADDRESS, Network
from tests.support.cluster import Cluster, new_secret
from tests.support.ports import free_port

EVENTS_KEPT = 200_000
"""At full load, this many events let a watch resume after the longest outage."""


def plain_cluster(folder: Path, network: Network, under: Sequence[str] = ()) -> Cluster:
    """Configures a node without TLS for each host, with the default settings. `under` wraps each node's command."""
    return Cluster(
        folder,
        len(network.nodes),
        host=HOST_ADDRESS,
        settings={"insecure": True, "peer_secret": new_secret()},
        under=lambda id: [*network.nodes[id].under, *under],
    )


class FullCluster(Cluster):
    """A cluster in which every node has an HTTP port and a Redis port."""

    @cached_property
    def http_ports(self) -> dict[int, int]:
        return {id: free_port() for id in self.nodes}

    @cached_property
    def redis_ports(self) -> dict[int, int]:
        return {id: free_port() for id in self.nodes}

    def _yaml_form(self, settings: Mapping[str, object]) -> str:
        form = json.loads(super()._yaml_form({"limits": {"events_kept_max": EVENTS_KEPT}, **settings}))
        redis_ports = self.redis_ports  # The first call sees all the nodes, including those that join later.
        for node in form["nodes"]:
            node["http_port"] = self.http_ports[node["id"]]
            node["redis_port"] = redis_ports[node["id"]]
        return json.dumps(form, indent=2)
