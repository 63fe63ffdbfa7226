"""Answers Sentinel's discovery commands. Every node accepts writes, so each names itself as the master."""

from collections import Counter
from collections.abc import Callable, Sequence, Set

from lockd.config import NodeAddress, RedisSettings
from lockd.redis_port import subscriptions
from lockd.redis_port.errors import shown, unsupported
from lockd.redis_port.resp import Pushes, Reply
from lockd.redis_port.session import Session

FAILED_CHECKS = 20
"""A peer has failed once it has not been serving at this many checks in a row. That bridges an election."""

_ANY_HOST = ("0.0.0.0", "::")  # noqa: S104  # compared, not bound


class Sentinel:
    """Tells clients about this node and the others."""

    def __init__(
        self,
        me: int,
        settings: Callable[[], RedisSettings],
        nodes: Callable[[], Sequence[NodeAddress]],
        serving_peers: Callable[[], Set[int]],
    ) -> None:
        """`serving_peers` returns the IDs of the other nodes that seem able to serve locks."""
        self._me, self._settings, self._nodes, self._serving_peers = me, settings, nodes, serving_peers
        self._failed_checks: Counter[int] = Counter()

    def sentinel(self, session: Session, arguments: list[bytes]) -> Reply:
        match [arguments[0].upper(), *arguments[1:]]:
            case [b"GET-MASTER-ADDR-BY-NAME", name]:
                session.master_name = name
                host, port = self._address(session)
                return [host, str(port)]
            case [b"MASTER", name]:
                session.master_name = name
                return self._master(session, name)
            case [b"MASTERS"]:
                return [self._master(session, name.encode()) for name in self._settings().master_names]
            case [b"SENTINELS", _]:
                return [_sentinel(node) for node in self._others()]
            case [b"REPLICAS" | b"SLAVES", _]:
                return []
        raise unsupported(f"this form of SENTINEL {shown(arguments[0])}")

    def check(self, *, is_serving: bool) -> list[NodeAddress]:
        """Returns the other nodes that have just failed. Call this every availability.CHECK_S.

        The count starts again while this node has no leader itself, because any peer may have been serving meanwhile.
        """
        others, serving = self._others(), self._serving_peers()
        for node in others:
            has_failed = is_serving and node.id not in serving
            self._failed_checks[node.id] = self._failed_checks[node.id] + 1 if has_failed else 0
        return [node for node in others if self._failed_checks[node.id] == FAILED_CHECKS]

    def failover_events(self, session: Session, failed: NodeAddress) -> Pushes:
        """Returns the messages that tell a subscriber to move from a failed node to this one.

        They name the master that the client asked for on this connection, or else each configured one.
        """
        host, port = self._address(session)
        old, new = f"{failed.host} {failed.redis_port}".encode(), f"{host} {port}".encode()
        names = [session.master_name] if session.master_name else map(str.encode, self._settings().master_names)
        found: list[list[Reply]] = []
        for name in names:
            found += subscriptions.messages(session, b"+sdown", b"master %b %b" % (name, old))
            found += subscriptions.messages(session, b"+switch-master", b"%b %b %b" % (name, old, new))
        return Pushes(found)

    def _others(self) -> list[NodeAddress]:
        return [node for node in self._nodes() if node.redis_port and node.id != self._me]

    def _address(self, session: Session) -> tuple[str, int]:
        """Returns this node's address from cluster.yml, which its certificate names, or else the one in use."""
        me = next(node for node in self._nodes() if node.id == self._me)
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
