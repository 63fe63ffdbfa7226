"""Two processes with one node ID are reported as that, and the one at the node's address keeps its connections."""

from lockd.raft.transport import LinkLimits, TcpLink
from tests.raft.transport.wire import CLUSTER, SECRET, Events, addresses_of, joined, links, started
from tests.support.eventually import async_eventually

SILENCE_S = 0.2


async def test_duplicate_node_id_is_refused_and_reported_on_both_sides():
    async with links(2, silence_s=SILENCE_S) as nodes:
        await joined(nodes)
        (peer, heard), (real, told_real) = nodes[1], nodes[2]
        twin = TcpLink(2, peer._addresses, SECRET, limits=LinkLimits(), listen=addresses_of(9)[9])
        async with started(twin, told_twin := Events()):
            await async_eventually(lambda: ("duplicate", 2) in told_twin.told)
            assert ("duplicate", 2) in heard.told
            assert not twin.connected(1)
            real.send(1, b"still here")
            await async_eventually(lambda: heard.data(2))
        assert told_real.told[told_real.told.index(("up", 1)) :] == [("up", 1)]


async def test_handshake_names_the_cluster_only_to_diallers_that_know_the_secret():
    async with links(2) as nodes:
        await joined(nodes)
        assert nodes[2][1].clusters == {1: CLUSTER}
        for secret, expected in (SECRET, CLUSTER), (b"another secret", (0, 0)):
            twin = TcpLink(2, nodes[1][0]._addresses, secret, listen=addresses_of(9)[9])
            async with started(twin, events := Events()):
                await async_eventually(events.clusters.copy)
            assert events.clusters == {1: expected}


async def test_node_reports_a_duplicate_when_a_peer_connects_with_the_same_node_id():
    """The host of node 2 was started as node 1 too, so the two dial each other."""

    addresses, events = addresses_of(1, 2), Events()
    twin = TcpLink(1, addresses, SECRET, listen=addresses[2])
    async with started(TcpLink(1, addresses, SECRET), Events()), started(twin, events):
        await async_eventually(lambda: ("duplicate", 1) in events.told)


async def test_peer_with_the_same_node_id_but_a_wrong_secret_is_not_reported_as_a_duplicate_node():
    addresses, events, told_stranger = addresses_of(1, 2), Events(), Events()
    stranger = TcpLink(1, addresses, b"another secret")
    async with (
        started(TcpLink(1, addresses, SECRET, listen=addresses[2]), events),
        started(stranger, told_stranger),
    ):
        await async_eventually(lambda: ("down", 2) in told_stranger.told)
    assert ("duplicate", 1) not in events.told + told_stranger.told
