"""Waits for what some commands need before they may enter the log: a state machine version, or an up-to-date node.

An on-demand version is enabled when the first command needs it, so that any node can be downgraded until then.
"""

import asyncio

from lockd.machine import versions
from lockd.raft.api import ReplicaApi
from lockd.raft.errors import RaftError
from lockd.serving.errors import Reason, Refused

POLL_S = 0.02

ANNOUNCE_S = 1.5
"""Peers have this long to report that they support a version.

They report once a second, and one that was just upgraded reports an older version at first. The refusal must still
arrive within the 2.5 s that clients allow for an attempt.
"""


async def catch_up(replica: ReplicaApi, timeout_s: float | None) -> None:
    """Waits until this node has applied everything committed before the call. Raises Refused without a leader."""
    try:
        await replica.calls.pass_barrier(timeout_s)
    except RaftError as error:
        raise Refused(Reason.NO_LEADER, replica.calls.why_no_leader()) from error


async def enable_version(replica: ReplicaApi, version: int, timeout_s: float | None) -> None:
    """Asks the leader to enable a state machine version, and waits until it is in force on this node.

    Raises Refused with OLDER_NODES if a member is too old or does not report its version, or with NO_LEADER.
    """
    loop = asyncio.get_running_loop()
    began = loop.time()
    with replica.wanting_version(version):
        while replica.state.scalars.version < version:
            waited_s = loop.time() - began
            support = replica.version_support()
            outdated = [peer for peer, newest in support.peers.items() if 0 < newest < version]
            silent = [peer for peer, newest in support.peers.items() if not newest]
            if support.offered < version:
                outdated.append(replica.me)
            is_overdue = bool(outdated or silent) and waited_s > ANNOUNCE_S
            if replica.me in outdated or is_overdue:
                # This node may lag. If the version is in force after all, an earlier attempt may have taken effect.
                await catch_up(replica, timeout_s and max(POLL_S, timeout_s - waited_s))
                if replica.state.scalars.version >= version:
                    return
                if support.offered < version <= support.supported:
                    raise Refused(Reason.OLDER_NODES, _held_message(version, replica.me, support.offered))
                raise Refused(Reason.OLDER_NODES, _older_nodes_message(version, outdated, silent))
            if timeout_s is not None and waited_s > timeout_s:
                raise Refused(Reason.NO_LEADER, f"machine version {version} was not enabled in time; nothing was done")
            await asyncio.sleep(POLL_S)


def _held_message(version: int, node: int, limit: int) -> str:
    feature = versions.VERSIONS[version].feature
    problem = f"machine version {version} is required for {feature}, but node {node} holds it at {limit}"
    return f"{problem}: remove {versions.LIMIT_VARIABLE} from all nodes, which rules out a rollback; nothing was done"


def _older_nodes_message(version: int, outdated: list[int], silent: list[int]) -> str:
    feature = versions.VERSIONS[version].feature
    if outdated:
        problem = f"{_nodes(outdated, 'runs', 'run')} an older lockd, which does not know {feature}"
        return f"{problem}: upgrade all nodes first, and remove any {versions.LIMIT_VARIABLE}; nothing was done"
    problem = f"{_nodes(silent, 'is', 'are')} down, or may have an older lockd, which does not know {feature}"
    return f"{problem}: all nodes must be upgraded and running for the first use; nothing was done"


def _nodes(ids: list[int], singular: str, plural: str) -> str:
    return f"node {ids[0]} {singular}" if len(ids) == 1 else f"nodes {', '.join(map(str, ids))} {plural}"
