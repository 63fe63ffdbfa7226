"""The examples in packaging/ are valid for the daemon of this checkout."""

import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from lockd.config.cluster_file import parse, read_cluster
from tests.conventions.sources import ROOT
from tests.support.cluster import free_port
from tests.support.servers import serving

PACKAGING = ROOT / "packaging"


def kubernetes() -> Mapping[str, Any]:
    """Returns the objects of the example Kubernetes manifest, by kind."""
    return {each["kind"]: each for each in yaml.safe_load_all((PACKAGING / "kubernetes" / "lockd.yml").read_text())}


def nodes_of(file: Path) -> int:
    return len(parse(read_cluster(file), str(file)).nodes)


def test_cluster_files_are_whole(tmp_path: Path) -> None:
    on_kubernetes = tmp_path / "cluster.yml"
    on_kubernetes.write_text(kubernetes()["ConfigMap"]["data"]["cluster.yml"])
    files = (PACKAGING / "debian" / "cluster.yml", PACKAGING / "docker" / "cluster.yml", on_kubernetes)
    assert [nodes_of(file) for file in files] == [1, 3, 3]


def test_each_pod_finds_itself_in_the_cluster_file() -> None:
    objects = kubernetes()
    stateful, nodes = objects["StatefulSet"], yaml.safe_load(objects["ConfigMap"]["data"]["cluster.yml"])["nodes"]
    (container,) = stateful["spec"]["template"]["spec"]["containers"]
    finds_id = container["command"][2].replace(
        "exec lockd serve --cluster /etc/lockd/cluster.yml", "sh -c 'echo $LOCKD_ID'"
    )
    for pod in range(stateful["spec"]["replicas"]):
        name = f"{stateful['metadata']['name']}-{pod}"
        told = subprocess.run(
            ["bash", "-c", finds_id], env={"HOSTNAME": name, "PATH": "/bin:/usr/bin"}, capture_output=True
        )
        assert nodes[pod]["id"] == int(told.stdout)
        assert nodes[pod]["host"] == f"{name}.{objects['Service']['metadata']['name']}"


def test_a_container_is_healthy_while_its_node_can_serve(tmp_path: Path) -> None:
    port = free_port()

    def is_ready() -> bool:
        return subprocess.run([sys.executable, PACKAGING / "docker" / "ready", str(port)]).returncode == 0

    assert not is_ready()
    node = [sys.executable, "-m", "lockd", "serve", "--persistence", "memory", "--listen", f"127.0.0.1:{free_port()}"]
    with serving([*node, "--http", f"127.0.0.1:{port}"], tmp_path, is_ready):
        pass
    assert not is_ready()
