"""Runs the curl commands of the Go lockd's and Ensembl's HTTP APIs against a cluster that loses its leader."""

import json
import shlex
import shutil
import subprocess
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.ports import free_port

if shutil.which("curl") is None:
    pytest.skip("curl is not installed", allow_module_level=True)

NODE = "http://127.0.0.1:2081"
NAME = "Foo"
JSON = '-H "Content-Type: application/json"'

LOCK = {
    "resource_lock_id": int,
    "lock_type": str,
    "created": str,
    "client": {"client_id": int, "name": str},
    "resource": {"resource_id": int, "uri": str},
}
ERROR = {"error": str}
REQUEST = """{"client_name": "me", "resource_uri": "mysql://server:3306/Foo", "lock_type": "write"}"""

LINES: Sequence[tuple[str, int, Any]] = (
    (f"""curl -i {JSON} -X POST {NODE}/api/lock -d '{{"name":"Foo"}}'""", 200, {}),
    (f"""curl -i {JSON} -X POST {NODE}/api/lock -d '{{"name":"Foo"}}'""", 409, ERROR),
    (f"curl -i {NODE}/api/lock?name=Foo", 200, {}),
    (f"""curl -i {JSON} -X POST {NODE}/api/unlock -d '{{"name":"Foo"}}'""", 200, {}),
    (f"curl -i {NODE}/api/lock?name=Foo", 404, ERROR),
    (f"curl -i -X POST {NODE}/lock/Foo", 200, {}),
    (f"curl -i -X POST {NODE}/lock/Foo", 409, ERROR),
    (f"curl -i {NODE}/lock/Foo", 200, {}),
    (f"curl -i -X DELETE {NODE}/lock/Foo", 200, {}),
    (f"curl -i -X DELETE {NODE}/lock/Foo", 404, ERROR),
    (f"curl -i {NODE}/ping", 200, {"status": str}),
    (f"curl -i {JSON} -X POST {NODE}/locks -d '{REQUEST}'", 200, LOCK),
    (f"curl -i {JSON} -X POST {NODE}/locks -d '{REQUEST}'", 424, ERROR),
    (f"curl -i {NODE}/locks?resource_uri=mysql://server:3306/Foo", 200, [LOCK]),
    (f"curl -i {NODE}/locks/ID", 200, LOCK),
    (f"curl -i -X DELETE {NODE}/locks/ID", 200, {"id": int}),
    (f"curl -i {NODE}/locks/ID", 404, ERROR),
)
"""The commands to run in order, with the expected status and shape of each reply. ID stands for the last lock ID
returned.
"""


class Gone(Exception):
    """The node did not answer a curl command."""


def run(line: str) -> tuple[int, Any]:
    """Runs a curl command, and returns the HTTP status and the JSON body. Raises Gone if the node does not answer."""
    done = subprocess.run([*shlex.split(line), "--silent", "--noproxy", "*"], capture_output=True, text=True)
    if done.returncode:
        raise Gone(f"{line} ended with {done.returncode}")
    head, _, body = done.stdout.partition("\n\n")
    return int(head.split()[1]), json.loads(body)


def shape(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: shape(each) for key, each in value.items()}
    return [shape(each) for each in value] if isinstance(value, list) else type(value)


def run_all(address: str, name: str) -> None:
    """Runs every command against one node, and asserts that the replies match those of the original services."""
    id = 0
    for line, status, expected in LINES:
        found, body = run(line.replace(NODE, address).replace(NAME, name).replace("ID", str(id)))
        assert (found, shape(body)) == (status, expected), f"{line} through {address}: {found} {body}"
        id = body.get("resource_lock_id", id) if isinstance(body, dict) else id


def with_http(folder: Path) -> tuple[Cluster, dict[int, str]]:
    """Returns a cluster and the HTTP address of each node. Its deadline allows for an election on a busy machine."""
    cluster = Cluster(folder, settings={"limits": {"default_deadline_ms": 60_000}})
    written = json.loads(cluster.file.read_text())
    for node in written["nodes"]:
        node["http_port"] = free_port()
    cluster.file.write_text(json.dumps(written))
    return cluster, {node["id"]: f"http://127.0.0.1:{node['http_port']}" for node in written["nodes"]}


@pytest.mark.external
def test_compatibility_apis_keep_working_when_the_leader_is_killed(tmp_path: Path) -> None:
    cluster, addresses = with_http(tmp_path)
    rounds = dict.fromkeys(addresses, 0)
    is_over = threading.Event()

    def go_on(id: int) -> None:
        while not is_over.is_set():
            run_all(addresses[id], f"{NAME}{id}")
            rounds[id] += 1

    with cluster, ThreadPoolExecutor(len(addresses)) as pool:
        cluster.start()
        leader = cluster.wait_until_healthy()
        going = {id: pool.submit(go_on, id) for id in addresses}
        try:
            eventually(lambda: all(rounds.values()) or any(each.done() for each in going.values()))
            cluster.kill(leader)
            before = dict(rounds)
            others = cluster.others(leader)
            # One round may have begun before the end of the leader, the next one has not.
            eventually(lambda: all(rounds[id] >= before[id] + 2 or going[id].done() for id in others))
        finally:
            is_over.set()
        with pytest.raises(Gone):
            going[leader].result()
        for id in others:
            going[id].result()
