"""Runs nginx or HAProxy on loopback with the settings in examples/proxies."""

import contextlib
import re
import shutil
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from lockd_client import LockdClient
from tests.support.cluster import DAYS, ROOT, Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.support.servers import serving

NGINX_MAIN = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    include lockd.conf;
}
"""


class Backend:
    """One running node that clients can reach only through a proxy.

    It listens on another port than the one in its cluster.yml. Otherwise clients would learn the leader's address
    and connect to it directly.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.secured = cluster.secured
        self.grpc_port, self.http_port = free_port(), free_port()
        self.secured.authority.node(1, "127.0.0.1", "lockd.internal", days=DAYS)
        cluster.nodes[1].options = ["--listen", f"127.0.0.1:{self.grpc_port}", "--http", f"127.0.0.1:{self.http_port}"]
        cluster.start()
        cluster.wait_for_log(1, "leader")

    def client(self, port: int = 0) -> LockdClient:
        """Return a client of this port on loopback, by default of the node itself."""
        return LockdClient(endpoints=[f"127.0.0.1:{port or self.grpc_port}"], timeout=TIMEOUT_S, **self.credentials)

    @property
    def credentials(self) -> dict[str, Any]:
        return self.secured.credentials()


@dataclass(frozen=True)
class Proxy:
    name: str
    grpc_port: int
    url: str
    http: httpx.Client


def documented_settings(name: str) -> str:
    (file,) = (ROOT / "examples" / "proxies").glob(f"{name}.*")
    return file.read_text()


@contextlib.contextmanager
def proxy_for(
    name: str,
    folder: Path,
    backend: Backend,
    handover_port: int,
    timeout: str = "25h",
    nodes: Sequence[tuple[int, int]] = (),
) -> Iterator[Proxy]:
    """Starts the proxy. `nodes` has the gRPC and HTTP ports of the documented db1, db2 and db3.

    By default db2 is the backend, and nothing listens where db1 and db3 are, as if they were down.
    """
    program = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if program is None:
        pytest.skip(f"{name} is not installed")
    authority, grpc_port, http_port, down = backend.secured.authority, free_port(), free_port(), free_port()
    pem = folder / "proxy.pem"
    pem.write_bytes(b"".join(file.read_bytes() for file in authority.node(9)))
    nodes = nodes or [(down, down), (backend.grpc_port, backend.http_port), (down, down)]
    replacements = {}
    for id, (node_grpc_port, node_http_port) in enumerate(nodes, 1):
        replacements[rf"db{id}\.example\.com:2080"] = f"127.0.0.1:{node_grpc_port}"
        replacements[rf"db{id}\.example\.com:2081"] = f"127.0.0.1:{node_http_port}"
        replacements[rf"(?<=server db{id} )(.*port) 2081\b"] = rf"\1 {node_http_port}"
    replacements |= {
        r"127\.0\.0\.1:21[89]1\b": f"127.0.0.1:{handover_port}",  # It stands in for the event service too.
        r"(listen|bind) :?2080\b": rf"\1 127.0.0.1:{grpc_port}",
        r"(listen|bind) :?443\b": rf"\1 127.0.0.1:{http_port}",
        r"/etc/ssl/locks\.example\.com\.pem": str(pem),
        r"/etc/lockd/ca\.crt": str(authority.ca),
        r"\b25h\b": timeout,
        r"(?<=_connect_timeout )1s": "60s",  # A stall of this machine must not count as a failure of the node.
    }
    settings = documented_settings(name)
    for pattern, replacement in replacements.items():
        settings = re.sub(pattern, replacement, settings)
    assert "example.com" not in settings
    assert set(re.findall(r"^\s*(?:listen|bind) ([^:\s]*)", settings, re.MULTILINE)) == {"127.0.0.1"}
    (folder / "lockd.conf").write_text(settings)
    if name == "nginx":
        (folder / "nginx.conf").write_text(NGINX_MAIN)
        command = [program, "-e", "stderr", "-p", str(folder), "-c", str(folder / "nginx.conf")]
    else:
        command = [program, "-db", "-n", "1000", "-f", "lockd.conf"]

    url = f"https://127.0.0.1:{http_port}"
    headers = {"Authorization": f"Bearer {backend.secured.secret('admin')}"}
    trust = ssl.create_default_context(cafile=authority.ca)
    with httpx.Client(base_url=url, headers=headers, verify=trust, trust_env=False, timeout=TIMEOUT_S) as http:

        def answers(path: str = "/readyz") -> bool:
            with contextlib.suppress(httpx.TransportError):
                return http.get(path).status_code == 200
            return False

        with serving(command, folder, answers):
            eventually(lambda: answers("/console/livez"))
            yield Proxy(name, grpc_port, url, http)
