"""Drops packets in the kernel. Nothing tells a node or a client that a connection has stopped working."""

import time
from collections.abc import Sequence
from contextlib import ExitStack

from tests.suites.faults.control import Operator, nodes
from tests.suites.faults.network import Drop, Host, both_ways
from tests.support.eventually import eventually, sleep_in_real_time

FAULT_S = 3.0
"""A fault lasts at least this long, which is three times the longest election timeout, and until the clients cope."""

LOSS_S = 10.0

FLAP_S = (0.2, 2.0)
LOSS_PERCENT = 20
PATH_MTU = 1400
FIREWALL_IDLE_S = 5
"""This must exceed the time after which a waiting HTTP client sends a keepalive, or long waits lose grants."""


def _endure(operator: Operator, drops: Sequence[Drop], at_least_s: float = FAULT_S) -> None:
    """Drops packets until every caller has finished a round in spite of that."""
    with operator.network.dropping(*drops):
        operator.wait_for_clients(at_least_s)
        eventually(operator.network.dropped, every_s=0.2)


def _pick_far_side(operator: Operator, id: int) -> tuple[list[Host], str]:
    """Picks either a node's peers, or its peers and the clients. Returns their hosts and a description."""
    peers = operator.hosts(*operator.cluster.others(id))
    return operator.rng.choice([(peers, "its peers"), (peers + operator.network.clients, "its peers and the clients")])


def isolate(operator: Operator) -> str:
    """Cuts a node off from its peers, and sometimes from the clients too."""
    return _isolate(operator, operator.pick_node(), FAULT_S)


def isolate_leader(operator: Operator) -> str:
    """Cuts the leader off for a whole TTL, so that every holder has to renew its lock elsewhere."""
    operator.wait_a_while()  # This varies how much of each lease is left.
    return _isolate(operator, operator.cluster.wait_for_leader(), operator.ttl)


def _isolate(operator: Operator, id: int, seconds: float) -> str:
    what = operator.describe(id)
    others, whom = _pick_far_side(operator, id)
    _endure(operator, both_ways(operator.hosts(id), others), seconds)
    return f"{what}, from {whom}"


def lose_one_way(operator: Operator) -> str:
    """Drops all that a node sends, or all that it should receive."""
    id = operator.pick_node()
    what = operator.describe(id)
    others, whom = _pick_far_side(operator, id)
    outgoing, incoming = both_ways(operator.hosts(id), others)
    drop, direction = operator.rng.choice([(outgoing, "to"), (incoming, "from")])
    _endure(operator, [drop])
    return f"{what}, loses the packets {direction} {whom}"


def partition_partially(operator: Operator) -> str:
    """Cuts the leader off from some of its followers, while the other followers still reach both sides."""
    leader, rng = operator.cluster.wait_for_leader(), operator.rng
    followers = operator.cluster.others(leader)
    unreachable = sorted(rng.sample(followers, rng.randint(1, len(followers) - 1)))
    _endure(operator, both_ways(operator.hosts(leader), operator.hosts(*unreachable)))
    return f"node {leader}, the leader, from {nodes(unreachable)}"


def flap(operator: Operator) -> str:
    """Takes a node's link down and up again and again, for up to two seconds each time."""
    id = operator.pick_node()
    what, host = operator.describe(id), operator.network.nodes[id]
    others = [each for each in operator.network.hosts if each is not host]
    flaps = [(operator.rng.uniform(*FLAP_S), operator.rng.uniform(*FLAP_S)) for _ in range(5)]
    dropped = 0
    for down_s, up_s in flaps:
        with operator.network.dropping(*both_ways([host], others)):
            sleep_in_real_time(down_s)
            dropped += operator.network.dropped()
        sleep_in_real_time(up_s)
    assert dropped, "no packet was dropped"
    return f"{what}, {len(flaps)} times, {dropped} packets"


def lose_packets(operator: Operator) -> str:
    """Drops a fifth of the packets between all hosts."""
    network = operator.network
    with network.dropping(Drop(network.hosts, network.hosts, f"numgen random mod 100 < {LOSS_PERCENT}")):
        sleep_in_real_time(LOSS_S)
        dropped = eventually(network.dropped, every_s=0.2)
    return f"{dropped} packets"


def black_hole(operator: Operator) -> str:
    """Drops the large packets to and from a node. Every host has the kernel's remedy, MTU probing, switched on."""
    id, network = operator.pick_node(), operator.network
    what, host = operator.describe(id), network.nodes[id]
    others = [each for each in network.hosts if each is not host]
    for each in network.hosts:
        each.set_kernel_option("net.ipv4.tcp_mtu_probing", 1)
    with network.dropping(*both_ways([host], others, f"meta length > {PATH_MTU}")):
        operator.wait_for_clients(FAULT_S)
        began = time.monotonic()
        operator.restart(id)  # Its TLS handshakes, and the entries that it has missed, need large packets.
        rejoined_s = time.monotonic() - began
        operator.wait_for_clients()
        dropped = network.dropped()
    assert dropped, "no packet was large enough to be dropped; use TLS or more workloads"
    return f"{what}, {dropped} packets; it restarted and caught up in {rejoined_s:.1f} s"


def forget_connections(operator: Operator) -> str:
    """Puts a firewall before every node that forgets all existing connections, and any that becomes idle."""
    with ExitStack() as firewalls:
        for host in operator.hosts(*operator.cluster.nodes):
            firewalls.enter_context(host.forgetful_firewall(FIREWALL_IDLE_S))
        operator.wait_for_clients(2 * FIREWALL_IDLE_S)
    return nodes(operator.cluster.nodes)


def reboot_silently(operator: Operator) -> str:
    """Cuts the power of a node's host, so that its connections are never closed, and boots it again."""
    id = operator.pick_node()
    what, host = operator.describe(id), operator.network.nodes[id]
    host.power_off()
    operator.cluster.kill(id)
    if is_slow := operator.rng.random() < 0.5:
        operator.wait_for_clients(FAULT_S)
    host.power_on()
    operator.cluster.start(id)
    return f"{what}, {'after the clients had left it' if is_slow else 'at once'}"
