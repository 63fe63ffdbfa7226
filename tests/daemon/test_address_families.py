"""Tests that the address `::` covers both IPv4 and IPv6, on every port of a node."""

import socket
from pathlib import Path

import httpx
import pytest
from starlette.responses import Response

from lockd.serving.http.listener import HttpListener
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S
from tests.support.ports import free_port

pytestmark = pytest.mark.slow


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this system has no IPv6")
def test_node_on_all_addresses_accepts_ipv4_and_ipv6_on_every_port(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, settings={"insecure": True, "peer_secret": "s" * 32}) as cluster:
        cluster.file.chmod(0o600)
        node = cluster.nodes[1]
        ports = {"--listen": node.port, "--peer-listen": node.peer_port, "--http": free_port()}
        node.options += [f"{option}=[::]:{port}" for option, port in ports.items()]
        cluster.start(1)
        cluster.wait_for_log(1, "serving")
        for host, family in ("127.0.0.1", socket.AF_INET), ("::1", socket.AF_INET6):
            for option, port in ports.items():
                with socket.socket(family) as probe:
                    assert probe.connect_ex((host, port)) == 0, f"{option} refuses {host}"


async def test_http_on_all_addresses_uses_ipv4_on_a_system_without_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    class OnlyIPv4(socket.socket):
        def bind(self, address: object) -> None:
            assert isinstance(address, tuple)
            if self.family == socket.AF_INET6:
                raise OSError("Address family not supported by protocol")
            super().bind(address)

    listener = HttpListener(Response("ok"), ("::", 0), None, connections_max=10)
    with monkeypatch.context() as patch:
        patch.setattr(socket, "has_dualstack_ipv6", lambda: False)
        patch.setattr(socket, "socket", OnlyIPv4)
        listener.open()
    try:
        async with httpx.AsyncClient(timeout=TIMEOUT_S, trust_env=False) as http:
            assert (await http.get(f"http://127.0.0.1:{listener.port}/")).text == "ok"
    finally:
        await listener.close()
