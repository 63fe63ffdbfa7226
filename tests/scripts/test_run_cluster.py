"""Tests scripts/run_cluster with a fake daemon that listens or fails on demand."""

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.support.processes import has_ended, kill_all

ROOT = Path(__file__).resolve().parents[2]
SIGNALS_IN_A_BURST = 20_000

STAND_IN = """\
#!{python}
import os, signal, socket, sys
verb, options = sys.argv[3], dict(zip(sys.argv[4::2], sys.argv[5::2]))
if verb == "status":
    host, _, port = options["--endpoint"].rpartition(":")
    socket.create_connection((host, int(port))).close()
    sys.exit(0)
print("node", options["--id"], "says hello", flush=True)
if os.path.exists(options["--data-dir"] + ".fails"):
    sys.exit("no disk")
if os.path.exists(options["--data-dir"] + ".stays"):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
server = socket.create_server(("127.0.0.1", {ports}[int(options["--id"]) - 1]))
while True:
    server.accept()[0].close()
"""


class Script:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ports = [free_port() for _ in range(9)]
        self.state = folder / "state"
        self.state.mkdir()
        self.cluster = folder / "cluster.yml"
        self.process: subprocess.Popen[str] | None = None
        nodes = [
            f"  - {{id: {number + 1}, host: 127.0.0.1, port: {port}, peer_port: {self.ports[number + 3]}, "
            f"http_port: {self.ports[number + 6]}}}\n"
            for number, port in enumerate(self.ports[:3])
        ]
        self.cluster.write_text("nodes:\n" + "".join(nodes))
        self.python = folder / "python"
        self.python.write_text(STAND_IN.format(python=sys.executable, ports=self.ports[:3]))
        self.python.chmod(0o755)

    def start(self, *options: str, under_a_shell: bool = False) -> None:
        script = [sys.executable, str(ROOT / "scripts" / "run_cluster"), "--python", str(self.python)]
        script += ["--cluster", str(self.cluster), "--state", str(self.state), *options]
        if under_a_shell:
            script = ["/bin/sh", "-c", '"$@"; exit $?', "sh", *script]
        with (self.folder / "out").open("w") as out:
            self.process = subprocess.Popen(script, stdout=out, stderr=subprocess.STDOUT, text=True, cwd=self.folder)

    def output(self) -> str:
        return (self.folder / "out").read_text()

    def wait_until_ready(self) -> None:
        eventually(lambda: "Ctrl-C stops them." in self.output())

    def children(self) -> list[psutil.Process]:
        assert self.process is not None
        return psutil.Process(self.process.pid).children()

    def kill_node(self, id: int) -> None:
        """Kills a node as the script suggests, and waits until the script reports that."""
        [pid] = re.findall(rf"kill -9 (\d+) +# node {id}\n", self.output())
        os.kill(int(pid), signal.SIGKILL)
        eventually(lambda: f"Node {id} was killed by signal 9." in self.output())

    def code(self) -> int:
        assert self.process is not None
        return self.process.wait(TIMEOUT_S)


@pytest.fixture
def script(tmp_path: Path) -> Iterator[Script]:
    script = Script(tmp_path)
    yield script
    if script.process is not None and script.process.poll() is None:
        kill_all(script.children())
        script.process.kill()
        script.process.wait()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
@pytest.mark.slow
def test_cluster_script_stops_all_nodes_on_a_signal(script, number):
    script.start()
    script.wait_until_ready()
    nodes = script.children()
    assert len(nodes) == 3
    os.kill(script.process.pid, number)
    assert script.code() == 0
    assert all(has_ended(node) for node in nodes)
    assert "All nodes have stopped." in script.output()


@pytest.mark.long("sends thousands of signals")
def test_cluster_script_stops_all_nodes_on_a_burst_of_signals(script):
    """A signal to make's process group arrives twice, because make also forwards it."""
    script.start()
    script.wait_until_ready()
    nodes = script.children()
    for _ in range(SIGNALS_IN_A_BURST):
        os.kill(script.process.pid, signal.SIGTERM)
    script.code()
    assert all(has_ended(node) for node in nodes)


def test_killing_the_parent_of_the_cluster_script_stops_all_nodes(script):
    """make forwards SIGTERM to the script, but it cannot forward SIGKILL."""
    script.start(under_a_shell=True)
    script.wait_until_ready()
    nodes = psutil.Process(script.process.pid).children(recursive=True)
    assert len(nodes) == 4
    script.process.kill()
    eventually(lambda: all(has_ended(node) for node in nodes))


@pytest.mark.slow
def test_cluster_script_prints_the_endpoints_example_commands_and_console_url(script):
    script.start()
    script.wait_until_ready()
    endpoints = ",".join(f"127.0.0.1:{port}" for port in script.ports[:3])
    assert f"    export LOCKD_ENDPOINTS={endpoints}\n    ./lockd status\n" in script.output()
    assert f"    http://127.0.0.1:{script.ports[6]}/ui/\n" in script.output()


@pytest.mark.slow
@pytest.mark.parametrize(("place", "node"), [(1, 2), (3, 1), (8, 3)])
def test_port_in_use_error_names_the_node_and_the_process(script, place, node):
    with socket.create_server(("127.0.0.1", script.ports[place])):
        script.start()
        assert script.code() == 1
    assert f"port {script.ports[place]} of node {node} is taken by process {os.getpid()} (" in script.output()
    assert list(script.state.iterdir()) == []


@pytest.mark.slow
def test_cluster_script_stops_the_other_nodes_and_prints_the_log_of_a_node_that_fails_to_start(script):
    (script.state / "node2.fails").touch()
    script.start()
    assert script.code() == 1
    assert "Node 2 has ended with exit code 1" in script.output()
    assert "    no disk" in script.output()
    survivors = [
        each for each in psutil.process_iter(["cmdline"]) if str(script.python) in (each.info["cmdline"] or ())
    ]
    for node in survivors:
        node.kill()
    assert not survivors


@pytest.mark.slow
def test_other_nodes_keep_running_after_one_is_killed(script):
    script.start()
    script.wait_until_ready()
    script.kill_node(2)
    command = f"    ./lockd serve --cluster {script.cluster} --id 2 --data-dir {script.state / 'node2'}\n"
    eventually(lambda: command in script.output())
    script.kill_node(1)
    [survivor] = script.children()
    assert not has_ended(survivor)

    script.process.terminate()
    assert script.code() == 0
    assert has_ended(survivor)
    assert script.output().count("Node 2 was killed") == 1
    assert "All nodes have stopped." in script.output()


@pytest.mark.slow
def test_cluster_script_fails_once_all_nodes_have_ended(script):
    script.start()
    script.wait_until_ready()
    for id in (1, 2, 3):
        script.kill_node(id)
    assert script.code() == 1
    assert "all the nodes that it started have ended" in script.output()


@pytest.mark.slow
def test_cluster_script_says_that_a_node_which_the_user_restarted_is_still_running(script):
    script.start()
    script.wait_until_ready()
    script.kill_node(2)
    with socket.create_server(("127.0.0.1", script.ports[1])):
        script.process.terminate()
        assert script.code() == 0
    assert f"Node 2 is still running, as process {os.getpid()} (" in script.output()
    assert "All nodes have stopped." not in script.output()


@pytest.mark.slow
def test_cluster_script_kills_a_node_that_does_not_stop(script):
    (script.state / "node3.stays").touch()
    script.start("--stop-within-s", "1")
    script.wait_until_ready()
    nodes = script.children()
    script.process.terminate()
    assert script.code() == 0
    assert "node 3 did not stop within" in script.output()
    assert all(has_ended(node) for node in nodes)


@pytest.mark.slow
def test_cluster_script_keeps_the_node_log_of_its_previous_run(script):
    for _ in range(2):
        script.start()
        script.wait_until_ready()
        script.process.terminate()
        assert script.code() == 0
    assert "node 1 says hello" in (script.state / "node1.log.1").read_text()


@pytest.mark.slow
def test_invalid_cluster_file_is_refused(script):
    script.cluster.write_text("nodes: 3\n")
    script.start()
    assert script.code() == 1
    assert f"run_cluster: {script.cluster}: nodes: " in script.output()


@pytest.mark.slow
def test_cluster_script_parses_the_cluster_file_like_the_daemon(script):
    """The file has a byte-order mark, and a number that YAML 1.1 would read as octal."""
    port = f"port: {script.ports[0]}"
    script.cluster.write_text("\ufeff" + script.cluster.read_text().replace(port, f"port: 0{script.ports[0]}", 1))
    script.start()
    assert script.code() == 1
    assert f"run_cluster: {script.cluster}: nodes[0].port: must be a decimal integer, not '0" in script.output()
