"""Tests that installing a snapshot removes the stored records that the cluster has deleted in the meantime."""

from lockd.machine import commands as c
from lockd.raft import codec
from tests.raft.cluster import Cluster, Member

TOKEN = 1


def release(call: c.CallId) -> c.Release:
    request = c.Request(c.Key("test", c.FREE_ID + b"release"), b"release", 240_000)
    return c.Release(call=call, request=request, token=TOKEN)


def stop(member: Member) -> None:
    """Stops a node gracefully, so that it stores its state."""
    member.process.call(member.replica.stop)
    member.cluster.run(0.05)
    member.kill()


def stored_holds(member: Member) -> set[bytes]:
    return {key for key, _ in member.disk.scan(codec.STATE + b"h")}


def test_released_lock_does_not_return_when_a_node_restarts_after_installing_a_snapshot():
    cluster = Cluster(compact_entries=10)
    cluster.do(range(1))
    cluster.settle()
    leader = cluster.leader
    follower = cluster.followers[0]
    stop(follower)
    (released,) = stored_holds(follower)

    leader.propose(release)
    cluster.do(range(1, 40))
    assert follower.replica.journal.last < leader.replica.journal.first, "the log would be enough to catch up"
    follower.boot()
    cluster.settle()
    stop(follower)
    assert released not in stored_holds(follower)

    follower.boot()
    cluster.settle()
    assert TOKEN not in follower.replica.state.holds
    assert follower.replica.state.holds == leader.replica.state.holds
