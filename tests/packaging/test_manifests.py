"""The examples in packaging/ are valid for the daemon of this checkout."""

import os
import re
import shutil
import stat
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from lockd.config import Flags, load
from lockd.config.cluster_file import parse, read_cluster
from tests.conventions.sources import ROOT
from tests.support.ports import free_port
from tests.support.servers import serving

PACKAGING = ROOT / "packaging"


def kubernetes() -> Mapping[str, Any]:
    """Returns the objects of the example Kubernetes manifest, by kind."""
    return {each["kind"]: each for each in yaml.safe_load_all((PACKAGING / "kubernetes" / "lockd.yml").read_text())}


def nodes_of(file: Path) -> int:
    return len(parse(read_cluster(file), str(file)).nodes)


def follow_instructions(file: Path, folder: Path, **stand_ins: str) -> None:
    """Runs the commands in a file's opening comment. `stand_ins` has shell code for programs that need a server."""
    commands = re.findall(r"^#   (.*)$", file.read_text(), re.M)
    functions = [f"{name}() {{ {body}; }}" for name, body in stand_ins.items()]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    script = "\n".join(["set -eo pipefail", "umask 077", *functions, *commands])
    subprocess.run(["bash", "-c", script], cwd=folder, env={**os.environ, "PATH": path}, check=True)


def test_packaged_cluster_files_have_the_expected_node_counts(tmp_path: Path) -> None:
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
        assert nodes[pod]["host"] == "{}.{name}.{namespace}.svc".format(name, **objects["Service"]["metadata"])
        assert nodes[pod]["listen"] == nodes[pod]["peer_listen"] == "::"
    assert len({each["metadata"]["namespace"] for each in objects.values()}) == 1


def test_unready_pods_keep_running_and_can_be_reached() -> None:
    """A restored cluster is not ready until its grace period ends. A restart would begin that period again."""
    objects = kubernetes()
    (container,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    paths = {key: probe["httpGet"]["path"] for key, probe in container.items() if key.endswith("Probe")}
    assert paths == {"startupProbe": "/livez", "livenessProbe": "/livez", "readinessProbe": "/readyz"}
    assert objects["StatefulSet"]["spec"]["podManagementPolicy"] == "Parallel"
    assert objects["Service"]["spec"]["publishNotReadyAddresses"]


def test_new_pod_is_not_ready_until_dns_caches_have_dropped_its_old_address() -> None:
    """Kubernetes configures CoreDNS to cache answers for 30 seconds."""
    (container,) = kubernetes()["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert container["readinessProbe"]["initialDelaySeconds"] > 30


@pytest.mark.slow
def test_a_container_is_healthy_while_its_node_can_serve(tmp_path: Path) -> None:
    port = free_port()

    def is_ready() -> bool:
        return subprocess.run([sys.executable, PACKAGING / "docker" / "ready", str(port)]).returncode == 0

    assert not is_ready()
    node = [sys.executable, "-m", "lockd", "serve", "--persistence", "memory", "--listen", f"127.0.0.1:{free_port()}"]
    with serving([*node, "--http", f"127.0.0.1:{port}"], tmp_path, is_ready):
        pass
    assert not is_ready()


def test_the_compose_instructions_leave_files_that_the_containers_can_use(tmp_path: Path) -> None:
    """Compose bind-mounts the files, and the image's user is neither their owner nor in their group."""
    folder = shutil.copytree(PACKAGING / "docker", tmp_path / "docker")
    follow_instructions(folder / "compose.yml", folder, docker=":", lockd=":")
    compose = yaml.safe_load((folder / "compose.yml").read_text())
    cluster, secret = folder / compose["configs"]["cluster"]["file"], folder / compose["secrets"]["peer"]["file"]
    assert cluster.stat().st_mode & secret.stat().st_mode & stat.S_IROTH
    cluster.write_text(cluster.read_text().replace("/run/secrets", str(folder)))
    for service in compose["services"].values():
        assert load(Flags(cluster=cluster), service["environment"]).peer_secret == secret.read_bytes().strip()
        assert "image" not in service, "services that build an image under the same name collide"


@pytest.mark.slow
def test_kubernetes_instructions_give_each_pod_its_tls_key_but_not_the_ca_key(tmp_path: Path) -> None:
    mine, pod = tmp_path / "mine", tmp_path / "pod"
    mine.mkdir()
    manifest = shutil.copy(PACKAGING / "kubernetes" / "lockd.yml", mine)
    follow_instructions(Path(manifest), mine, kubectl='echo "$@" >> kubectl.log')

    objects = kubernetes()
    (container,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    mounts = {mount["name"]: pod / mount["mountPath"].lstrip("/") for mount in container["volumeMounts"]}
    mounts["secrets"].mkdir(parents=True)
    assert not any("subPath" in mount for mount in container["volumeMounts"]), "such a file is never updated"
    (mounts["cluster"] / "..1").mkdir()  # The kubelet updates a volume by pointing ..data to a new directory.
    (mounts["cluster"] / "..1" / "cluster.yml").write_text(objects["ConfigMap"]["data"]["cluster.yml"])
    (mounts["cluster"] / "..data").symlink_to("..1")
    (mounts["cluster"] / "cluster.yml").symlink_to("..data/cluster.yml")
    for file in re.findall(r"--from-file=(\S+)", (mine / "kubectl.log").read_text()):
        Path(shutil.copy(mine / file, mounts["secrets"])).chmod(0o440)  # kubectl names each key after its file.
    assert not (mounts["secrets"] / "ca.key").exists()
    for id in (1, 2, 3):
        config = load(Flags(cluster=mounts["cluster"] / "cluster.yml", id=id), {})
        assert config.tls is not None
        assert config.tls.key == mounts["secrets"] / f"node-{id}.key"


def test_compose_instructions_name_a_published_port_of_every_node() -> None:
    """The nodes' own host names do not resolve outside their network."""
    text = (PACKAGING / "docker" / "compose.yml").read_text()
    ports = [port for service in yaml.safe_load(text)["services"].values() for port in service["ports"]]
    endpoints = [port.removesuffix(":2080") for port in ports if port.endswith(":2080")]
    assert len(set(endpoints)) == 3
    assert f"export LOCKD_ENDPOINTS={','.join(endpoints)}\n" in text


def test_docker_context_has_the_sources_of_the_wheel_and_no_secrets() -> None:
    patterns = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if not line.startswith("#")]
    included = {pattern[1:] for pattern in patterns if pattern.startswith("!")}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    sources = project["tool"]["hatch"]["build"]["targets"]["wheel"]["only-include"]
    hook = project["tool"]["hatch"]["build"]["hooks"]["custom"]["path"]
    described = ["pyproject.toml", project["project"]["readme"], *project["project"]["license-files"]]
    assert patterns[0] == "*"
    assert included == {*sources, *described, hook, "requirements", "packaging/docker/ready"}


@pytest.mark.external
def test_image_has_an_executable_health_check_even_if_the_clone_is_private(tmp_path: Path) -> None:
    (command,) = re.findall(r"&& (.*packaging/docker/ready.*)", (PACKAGING / "docker" / "Dockerfile").read_text())
    shutil.copytree(PACKAGING / "docker", tmp_path / "packaging" / "docker").joinpath("ready").chmod(0o700)
    subprocess.run(command.replace("/opt/lockd/bin", str(tmp_path)).split(), cwd=tmp_path, check=True)
    assert stat.S_IMODE((tmp_path / "ready").stat().st_mode) == 0o755


KUBECTL = """#!/bin/sh
case "$*" in
    *statefulset*) echo 3 ;;
    *eviction*)
        pod=$(grep -o 'lockd-[0-9]')
        [ "$pod" != "$PROTECTED" ] || { echo "it would violate the disruption budget" >&2; exit 1; }
        echo "$pod" >> evicted ;;
    *Ready*) echo "new $READY" ;;
    *uid*) echo old ;;
    *) exit 2 ;;
esac
"""
"""This stand-in refuses to evict the pod $PROTECTED, and reports $READY as the readiness of each new pod."""


@pytest.mark.external
@pytest.mark.parametrize(
    ("protected", "ready", "evicted", "error"),
    [
        ("", "True", "lockd-2 lockd-1 lockd-0", ""),
        ("lockd-1", "True", "lockd-2", "gave up on lockd-1 after 0 s: it would violate the disruption budget"),
        ("", "False", "lockd-2", "gave up on lockd-2 after 0 s: its replacement is not ready"),
    ],
    ids=["healthy", "eviction refused", "replacement not ready"],
)
def test_pods_restart_only_through_evictions_and_one_at_a_time(
    tmp_path: Path, protected: str, ready: str, evicted: str, error: str
) -> None:
    assert kubernetes()["StatefulSet"]["spec"]["updateStrategy"] == {"type": "OnDelete"}
    (tmp_path / "kubectl").write_text(KUBECTL)
    (tmp_path / "kubectl").chmod(0o755)
    env = {"PATH": f"{tmp_path}{os.pathsep}{os.defpath}", "PROTECTED": protected, "READY": ready}
    command = [str(PACKAGING / "kubernetes" / "restart"), "lockd", "0"]
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == ((1, f"restart: {error}\n") if error else (0, ""))
    assert (tmp_path / "evicted").read_text().split() == evicted.split()


def test_systemd_unit_leaves_the_files_visible_that_process_metrics_need() -> None:
    """prometheus_client reports no process_* metrics if it cannot read /proc/stat."""
    unit = (PACKAGING / "debian" / "lockd.service").read_text()
    assert re.findall(r"^ProcSubset=(\w+)", unit, re.M) in ([], ["all"])


HOMEBREW = """
require 'pathname'
module Language; module Python; module Virtualenv
  def virtualenv_create(root, python, system_site_packages: true, without_pip: true)
    raise ArgumentError, 'Homebrew refuses this from Python 3.12 on' unless without_pip
    self
  end
end; end; end
class Formula
  def self.method_missing(*) = nil
  def self.test = nil
  %w[libexec bin buildpath].each { |name| define_method(name) { Pathname("/#{name}") } }
  def system(*command) = puts(command.join(' '))
  def pip_install_and_link(target, build_isolation: true) = nil
  def generate_completions_from_executable(*command, shells:) = nil
end
load ARGV[0]
Lockd.new.install
"""
"""This stand-in for Homebrew checks a formula's arguments, and prints the commands that its installation runs."""


@pytest.mark.needs("Ruby")
@pytest.mark.skipif(not shutil.which("ruby"), reason="Ruby is not installed")
def test_the_homebrew_formula_needs_no_pip_in_its_virtual_environment() -> None:
    formula = PACKAGING / "homebrew" / "lockd.rb"
    commands = subprocess.check_output(["ruby", "-e", HOMEBREW, formula], text=True).splitlines()
    assert [command.split()[-1] for command in commands] == ["requirements/build.txt", "requirements/run.txt"]
    assert all(command.startswith("python3.14 -m pip --python=/libexec/bin/python install ") for command in commands)
