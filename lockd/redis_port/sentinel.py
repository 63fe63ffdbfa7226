"""Answers Sentinel's discovery commands. Every node accepts writes, so each names itself as the master."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from lockd.access.admission import Admission
from lockd.config import NodeAddress, RedisSettings
from lockd.redis_port.errors import RedisError, shown, unsupported
from lockd.redis_port.freshness import Freshness
from lockd.redis_port.resp import Pushes, Reply
from lockd.redis_port.session import Job, Session

ELECTION_WAIT_S, ELECTION_POLL_S = 2.0, 0.05
"""A node without a leader waits this long for one, so that clients find a master during an election."""

CHANNELS_MAX, CHANNEL_BYTES_MAX = 16, 64

_ANY_HOST = ("0.0.0.0", "::")  # noqa: S104  # compared, not bound


class Sentinel:
    """Tells clients about this node and the others. Its methods take the arguments after the command's name."""

    def __init__(
        self,
        admission: Admission,
        freshness: Freshness,
        settings: Callable[[], RedisSettings],
        nodes: Callable[[], Sequence[NodeAddress]],
    ) -> None:
        self._admission, self._freshness, self._settings, self._nodes = admission, freshness, settings, nodes

    def sentinel(self, session: Session, arguments: list[bytes]) -> Reply | Job:
        match [arguments[0].upper(), *arguments[1:]]:
            case [b"GET-MASTER-ADDR-BY-NAME", _]:
                host, port = self._address(session)
                return Job(partial(self._if_serving, [host, str(port)]))
            case [b"MASTER", name]:
                return Job(partial(self._if_serving, self._master(session, name)))
            case [b"MASTERS"]:
                masters: list[Reply] = [self._master(session, name.encode()) for name in self._settings().master_names]
                return Job(partial(self._if_serving, masters))
            case [b"SENTINELS", _]:
                return [_sentinel(node) for node in self._others()]
            case [b"REPLICAS" | b"SLAVES", _]:
                return []
        raise unsupported(f"this form of SENTINEL {shown(arguments[0])}")

    async def _if_serving(self, reply: Reply) -> Reply:
        """Returns the reply if this node can serve locks. Otherwise the error sends the client to the next node."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + ELECTION_WAIT_S
        while not self._admission.is_stopping:
            if self._freshness.has_leader:
                return reply
            if loop.time() >= deadline:
                break
            await asyncio.sleep(ELECTION_POLL_S)
        raise RedisError("this node is stopping or cannot reach a leader; ask another")

    def _others(self) -> list[NodeAddress]:
        return [node for node in self._nodes() if node.redis_port and node.id != self._admission.replica.me]

    def _address(self, session: Session) -> tuple[str, int]:
        """Returns this node's address from cluster.yml, which its certificate names, or else the one in use."""
        me = next(node for node in self._nodes() if node.id == self._admission.replica.me)
        host, port = session.local_address
        return host if me.host in _ANY_HOST else me.host, port

    def _master(self, session: Session, name: bytes) -> Reply:
        host, port = self._address(session)
        others = len(self._others())
        return {
            "name": name,
            "ip": host,
            "port": str(port),
            "flags": "master",
            "role-reported": "master",
            "num-slaves": "0",
            "num-other-sentinels": str(others),
            "quorum": str((others + 1) // 2 + 1),
        }


def _sentinel(node: NodeAddress) -> Reply:
    return {"name": f"lockd-{node.id}", "ip": node.host, "port": str(node.redis_port), "flags": "sentinel"}


def subscribe(session: Session, channels: list[bytes]) -> Reply:
    """Accepts subscriptions to Sentinel's events. None is published, since a client of a dead node asks again."""
    if not all(channel.startswith((b"+", b"-")) and len(channel) <= CHANNEL_BYTES_MAX for channel in channels):
        raise unsupported("SUBSCRIBE to anything but Sentinel's events")
    if len(session.channels.union(channels)) > CHANNELS_MAX:
        raise RedisError(f"a connection may subscribe to at most {CHANNELS_MAX} channels")
    messages: list[list[Reply]] = []
    for channel in channels:
        session.channels.add(channel)
        messages.append(["subscribe", channel, len(session.channels)])
    return Pushes(messages)


def unsubscribe(session: Session, channels: list[bytes]) -> Reply:
    messages: list[list[Reply]] = []
    for channel in channels or sorted(session.channels):
        session.channels.discard(channel)
        messages.append(["unsubscribe", channel, len(session.channels)])
    return Pushes(messages or [["unsubscribe", None, 0]])
