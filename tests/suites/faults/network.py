"""Builds hosts from network namespaces, and drops or delays the packets between them.

`run_isolated()` starts a program in network and process namespaces of its own. The bridge exists only there, so no
packet can leave, this machine's firewall is untouched, and every process ends with the program. Packets are dropped on
the bridge, so a sender learns nothing, as on a real network. The program itself can always reach every host.
"""

import ctypes
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.suites.faults.delay_line import delay_line
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S

PROGRAMS = {
    "ip": "iproute2",
    "nft": "nftables",
    "nsenter": "util-linux",
    "setpriv": "util-linux",
    "unshare": "util-linux",
}
"""The Debian package of each program that is needed."""

SEARCH_PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
OWN_NETWORK = ("unshare", "--net") if os.geteuid() == 0 else ("unshare", "--net", "--map-root-user")
INIT = ("bash", "-c", '"$@"; exit $?', "init")
"""Process 1 has to reap the orphans of its namespace."""

HOST_ADDRESS = "10.77.0.{id}"
BRIDGE_ADDRESS = HOST_ADDRESS.format(id=254)
CLONE_NEWNET = 0x40000000


def missing_packages() -> list[str]:
    return sorted({package for program, package in PROGRAMS.items() if not shutil.which(program, path=SEARCH_PATH)})


def missing_requirements(*, drops_packets: bool) -> list[str]:
    """Returns what the user must do before a `Network` works on this machine. Only dropping packets needs nftables."""
    if sys.platform != "linux":
        return ["use Linux"]
    packages = [package for package in missing_packages() if drops_packets or package != "nftables"]
    steps = [f"install {package}" for package in packages]
    if "util-linux" not in packages and (error := _error_of("true")):
        steps.append(f"allow user namespaces, or run as root outside a container ({error})")
    if drops_packets and not steps and (error := _error_of("nft", "add", "table", "bridge", "faults")):
        steps.append(f"use a kernel with nftables for bridges ({error})")
    return steps


def _error_of(*program: str) -> str:
    """Runs a program in new namespaces, and returns the first line of its error, or nothing if it succeeds."""
    done = _run_in_namespaces(program, capture=True)
    if done.returncode == 0:
        return ""
    return done.stderr.partition("\n")[0] or f"exit code {done.returncode}"


def run_isolated(module: str, arguments: Sequence[str], *, capture: bool = False) -> subprocess.CompletedProcess[str]:
    """Runs a Python module in new namespaces. All their processes are killed when it ends, or when this one does."""
    return _run_in_namespaces([sys.executable, "-m", module, *arguments], capture=capture)


def isolated(program: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    """Returns the command and the environment that run a program as `run_isolated()` does."""
    namespaces = [*OWN_NETWORK, "--pid", "--fork", "--kill-child", "--mount-proc"]
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    return ["setpriv", "--pdeathsig", "KILL", *namespaces, *INIT, *program], environment | {"PATH": SEARCH_PATH}


def _run_in_namespaces(program: Sequence[str], *, capture: bool) -> subprocess.CompletedProcess[str]:
    command, environment = isolated(program)
    output = subprocess.PIPE if capture else None
    return subprocess.run(command, cwd=ROOT, env=environment, text=True, stdout=output, stderr=output)


def _run(*command: str, input: str = "") -> str:
    done = subprocess.run(command, input=input, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr}"
    return done.stdout


def _count_dropped(under: Sequence[str] = ()) -> int:
    words = _run(*under, "nft", "list", "ruleset").split()
    return sum(int(words[index + 1]) for index, word in enumerate(words) if word == "packets")


class Host:
    """A network namespace with one interface on the bridge."""

    def __init__(self, name: str, number: int) -> None:
        self.name, self.address, self._number = name, HOST_ADDRESS.format(id=number), number
        self._firewalls = 0
        self.power_on()

    @property
    def under(self) -> list[str]:
        """The wrapper command that runs a program on this host."""
        return ["nsenter", f"--net=/proc/{self._keeper.pid}/ns/net"]

    def power_on(self) -> None:
        """Gives the host a new network stack, which knows none of its earlier connections."""
        keep = ["unshare", "--net", "sh", "-c", "echo; read line"]
        self._keeper = subprocess.Popen(keep, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._keeper.stdout is not None
        self._keeper.stdout.readline()
        _run("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", str(self._keeper.pid))
        _run("ip", "link", "set", self.name, "master", "br0", "up")
        commands = [
            "link set lo up",
            # Without segmentation offload, each packet on the bridge is one TCP segment.
            f"link set eth0 address 02:77:00:00:00:{self._number:02x} gso_max_segs 1 up",
            f"address add {self.address}/24 dev eth0",
        ]
        _run(*self.under, "ip", "-batch", "-", input="\n".join(commands) + "\n")

    def power_off(self) -> None:
        """Removes the host's interface, so that nothing tells its peers when its processes are killed."""
        _run("ip", "link", "delete", self.name)
        self._keeper.communicate()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Moves this thread to the host. The sockets and threads that it creates in the block stay there."""
        libc = ctypes.CDLL(None, use_errno=True)
        with open("/proc/thread-self/ns/net") as home, open(f"/proc/{self._keeper.pid}/ns/net") as there:
            assert libc.setns(there.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
            try:
                yield
            finally:
                libc.setns(home.fileno(), CLONE_NEWNET)

    def set_kernel_option(self, name: str, value: int) -> None:
        with self.entered():
            Path("/proc/sys", *name.split(".")).write_text(str(value))

    @contextmanager
    def forgetful_firewall(self, idle_s: int) -> Iterator[None]:
        """Drops the packets of all existing connections, and of new ones once they have been idle for `idle_s`."""
        self._firewalls += 1  # A new zone has no entries from an earlier firewall.
        chains = []
        for direction, first_hook, field in (("input", "prerouting", "saddr"), ("output", "output", "daddr")):
            zone = f"type filter hook {first_hook} priority raw; ct zone set {self._firewalls};"
            chains.append(f"chain zone_{direction} {{ {zone} }}")
            rules = [
                f"ip {field} {{ {BRIDGE_ADDRESS}, {self.address} }} accept",
                "meta l4proto tcp ct state invalid counter drop",
                "ct state new tcp flags & syn == 0 counter drop",
            ]
            chains.append(f"chain {direction} {{ type filter hook {direction} priority 0; {'; '.join(rules)}; }}")
        _run(*self.under, "nft", "-f", "-", input="\n".join(["table ip firewall {", *chains, "}\n"]))
        self.set_kernel_option("net.netfilter.nf_conntrack_tcp_loose", 0)
        self.set_kernel_option("net.netfilter.nf_conntrack_tcp_timeout_established", idle_s)
        try:
            yield
            assert _count_dropped(self.under), f"the firewall of {self.name} dropped nothing"
        finally:
            _run(*self.under, "nft", "flush", "ruleset")


class Drop(NamedTuple):
    """A rule that drops the packets from some hosts to others, if they meet an nftables condition."""

    senders: Sequence[Host]
    receivers: Sequence[Host]
    condition: str = ""


def both_ways(these: Sequence[Host], those: Sequence[Host], condition: str = "") -> list[Drop]:
    return [Drop(these, those, condition), Drop(those, these, condition)]


class Network:
    """A bridge with the hosts of the nodes, by ID, and the hosts of the clients. Create it under `run_isolated()`."""

    def __init__(self, nodes: int, clients: int) -> None:
        addresses = [each for link in json.loads(_run("ip", "-json", "address")) for each in link.get("addr_info", ())]
        assert not addresses, "this is not a new network namespace"
        commands = [
            "link set lo up",
            "link add br0 address 02:77:00:00:00:fe type bridge mcast_snooping 0",
            f"address add {BRIDGE_ADDRESS}/24 dev br0",
            "link set br0 up",
        ]
        _run("ip", "-batch", "-", input="\n".join(commands) + "\n")
        self.nodes = {id: Host(f"node{id}", id) for id in range(1, nodes + 1)}
        self.clients = [Host(f"client{index}", 100 + index) for index in range(clients)]

    @property
    def hosts(self) -> list[Host]:
        return [*self.nodes.values(), *self.clients]

    @contextmanager
    def dropping(self, *drops: Drop) -> Iterator[None]:
        """Drops packets on the bridge during the block. ARP still works, so that no host reports a missing route."""
        lines = ["table bridge faults {", "chain forward {", "type filter hook forward priority 0"]
        for drop in drops:
            senders = ", ".join(f'"{host.name}"' for host in drop.senders)
            receivers = ", ".join(f'"{host.name}"' for host in drop.receivers)
            path = f"iifname {{ {senders} }} oifname {{ {receivers} }}"
            lines.append(f"{path} ether type ip {drop.condition} counter drop")
        _run("nft", "-f", "-", input="\n".join([*lines, "}", "}\n"]))
        try:
            yield
        finally:
            _run("nft", "flush", "ruleset")

    @contextmanager
    def delaying(self, hosts: Sequence[Host], round_trip_s: float) -> Iterator[None]:
        """Adds this much to each round trip between two of these hosts during the block. It excludes `dropping()`."""
        interfaces = {host.address: host.name for host in hosts}
        with delay_line(interfaces, round_trip_s / 2), self.dropping(Drop(hosts, hosts)):
            yield

    def dropped(self) -> int:
        """Returns the number of packets that the current rules have dropped."""
        return _count_dropped()
