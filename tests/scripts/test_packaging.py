"""The examples in packaging/ are valid for the daemon of this checkout."""

import os
import re
import shutil
import stat
import subprocess
import sys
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


def test_kubernetes_instructions_give_each_pod_its_tls_key_but_not_the_ca_key(tmp_path: Path) -> None:
    mine, pod = tmp_path / "mine", tmp_path / "pod"
    mine.mkdir()
    manifest = shutil.copy(PACKAGING / "kubernetes" / "lockd.yml", mine)
    follow_instructions(Path(manifest), mine, kubectl='echo "$@" >> kubectl.log')

    objects = kubernetes()
    (container,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    mounts = {mount["name"]: pod / mount["mountPath"].lstrip("/") for mount in container["volumeMounts"]}
    mounts["secrets"].mkdir(parents=True)
    mounts["cluster"].write_text(objects["ConfigMap"]["data"]["cluster.yml"])
    for file in re.findall(r"--from-file=(\S+)", (mine / "kubectl.log").read_text()):
        Path(shutil.copy(mine / file, mounts["secrets"])).chmod(0o440)  # kubectl names each key after its file.
    assert not (mounts["secrets"] / "ca.key").exists()
    for id in (1, 2, 3):
        config = load(Flags(cluster=mounts["cluster"], id=id), {})
        assert config.tls is not None
        assert config.tls.key == mounts["secrets"] / f"node-{id}.key"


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


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("ruby"), reason="Ruby is not installed")
def test_the_homebrew_formula_needs_no_pip_in_its_virtual_environment() -> None:
    formula = PACKAGING / "homebrew" / "lockd.rb"
    commands = subprocess.check_output(["ruby", "-e", HOMEBREW, formula], text=True).splitlines()
    assert [command.split()[-1] for command in commands] == ["requirements/build.txt", "requirements/run.txt"]
    assert all(command.startswith("python3.12 -m pip --python=/libexec/bin/python install ") for command in commands)
