"""A client's connections as data, and the rules by which it opens and leaves them. Pure.

One link at a time carries new calls: a stream to one node or, where a node has no Stream, unary calls to it. A link
opens with a question (Status) that changes nothing, so that a host that is off leaves no call in doubt; its answer
also brings the cluster's clock, which request ids need, and says who leads. The leader's link is opened beside the
present one, which then drains: what is in flight on it ends there, and waiting calls keep their place. In the same way
a link takes over that was opened with newer credentials, to the same node.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count
from typing import Any

from lockd_client._config.credentials import RELOAD_S, Credentials
from lockd_client._config.endpoints import has_name
from lockd_client._core.endpoint_picker import EndpointPicker
from lockd_client._core.operation import CONNECT_S, LinkState, Operation
from lockd_client._core.operation import Link as Link  # reexport
from lockd_client._core.quorum_hint import QuorumHint
from lockd_client._core.retry import RECONNECT, Failure
from lockd_client._rpc import methods
from lockd_client._rpc.methods import Method
from lockd_client.proto import lockd_pb2

REFRESH_PAUSE_S = 5.0  # after a link with newer credentials failed, while the one with older ones goes on
WARM_UP_PAUSE_S = 30.0  # at least this long passes before all endpoints are warmed up again
LEADERLESS_MAX = 2  # answers in a row that name no leader, after which another node is asked


@dataclass(frozen=True, slots=True)
class Open:
    """Begin a stream."""

    link: Link


@dataclass(frozen=True, slots=True)
class Close:
    """End a stream."""

    link: Link


@dataclass(frozen=True, slots=True)
class Replace:
    """The connection to this node went silent: what is begun from now on goes by another one."""

    endpoint: str


@dataclass(frozen=True, slots=True)
class UnaryCall:
    """Begin a unary call. timeout: seconds; None: as long as it takes. cluster_id: empty if any cluster will do."""

    key: int
    endpoint: str
    method: Method[Any, Any]
    message: Any
    timeout: float | None
    cluster_id: str = ""


@dataclass(frozen=True, slots=True)
class CancelCall:
    """End a unary call that nobody waits for."""

    key: int


@dataclass(frozen=True, slots=True)
class Warn:
    """Log a warning."""

    message: str


Action = Link | Open | Close | Replace | UnaryCall | CancelCall | Warn
"""What a transport has to do. A link: there is something to be written to its stream."""


class Links:
    """Which links there are, and which of them takes new calls."""

    def __init__(self, route: EndpointPicker, credentials: Credentials) -> None:
        self.route = route
        self.credentials = credentials
        self.actions: list[Action] = []
        self.current: Link | None = None
        self.standby: Link | None = None  # to the leader, not answering yet
        self.all: dict[Link, None] = {}  # all that are not broken, in the order of their opening
        self.keys = count(1)
        self.quorum_hint = QuorumHint()
        self._no_stream: set[str] = set()
        self._reconnect_to = ""  # the endpoint of the next link, where it is not its turn
        self._reload_at = 0.0
        self._refresh_at = 0.0
        self._warm_up_at = 0.0

    @property
    def ready(self) -> Link | None:
        """The link that takes new calls now."""
        link = self.current
        return link if link is not None and link.state is LinkState.OPEN else None

    def ensure_link(self, time: float) -> None:
        """Opens a link if there is none, unless the pause after a failure is not over."""
        if self.current is None and time >= self.route.not_before:
            endpoint, self._reconnect_to = self._reconnect_to or self.route.endpoint, ""
            if self.standby is not None and self.standby.endpoint == endpoint:
                self.current, self.standby = self.standby, None
            else:
                self.current = self._open(endpoint, time)

    def refresh(self, time: float, *, may_open: bool) -> None:
        """Sees to it that a link with the present credentials takes over. To be called from time to time."""
        if not self.credentials.has_files or time < self._reload_at:
            return
        self._reload_at = time + RELOAD_S
        credentials_version, link = self.credentials.look(), self.ready
        if (
            link is None
            or link.credentials_version >= credentials_version
            or self.standby is not None
            or time < self._refresh_at
        ):
            return
        if may_open:
            self.standby = self._open(link.endpoint, time)

    def ask_status(self, link: Link, time: float) -> None:
        if link.ping_key or link.wants_ping or link.state is LinkState.BROKEN:
            return
        link.ping_sent = time
        if link.is_stream:
            link.wants_ping = True
            self.actions.append(link)
        else:
            link.ping_key = next(self.keys)
            self.actions.append(
                UnaryCall(link.ping_key, link.endpoint, methods.STATUS, lockd_pb2.StatusRequest(), CONNECT_S)
            )

    def on_status(self, link: Link, status: lockd_pb2.StatusResponse | None, time: float) -> bool:
        """None: the node answered that it knows no such question. False where the link is to be given up: its node has
        been without a leader for a while.
        """
        link.ping_key = 0
        if link.state is LinkState.OPENING:
            link.state = LinkState.OPEN
            if link is self.standby:
                self._move(link)
        if status is None:
            return True
        self.quorum_hint.update(link.endpoint, status, time)
        link.leaderless = 0 if status.leader_id else link.leaderless + 1
        if status.leader_address:
            link.leader_address = status.leader_address if status.leader_id == status.node_id else ""
            self.prefer(link, status.leader_address, time)
        return link.leaderless < LEADERLESS_MAX or len(self.route.endpoints) == 1

    def prefer(self, link: Link, leader_address: str, time: float) -> None:
        """A node said where the leader serves clients."""
        if link is not self.current or link.state is not LinkState.OPEN or self.standby is not None:
            return
        if leader_address in (link.endpoint, link.leader_address):
            return
        link.leader_address = ""
        endpoint = self.route.leader(leader_address, time)
        if endpoint is not None and endpoint != link.endpoint and self.credentials.may_send_to(endpoint):
            self.standby = self._open(endpoint, time)

    def on_failure(self, link: Link, failure: Failure, time: float) -> list[Operation]:
        """Returns what was on it. The next link is another node's turn, or the same without Stream, or by another
        connection.
        """
        if failure.is_unresponsive:
            self.actions.append(Replace(link.endpoint))
        if failure.reason == RECONNECT:
            self.reconnect(link, time)
        elif link.is_stream and failure.code == "UNIMPLEMENTED" and not failure.reason:
            self._no_stream.add(link.endpoint)
        elif link is self.standby:
            if self.current is not None and link.endpoint == self.current.endpoint:
                self._refresh_at = time + REFRESH_PAUSE_S
            else:
                self.route.avoid(link.endpoint, time)
        elif link is self.current:
            self.route.failed(link.endpoint, time, failure.patience)
            if failure.is_unresponsive and link.state is LinkState.OPENING and has_name(link.endpoint):
                self._warm_up(time, but=(link.endpoint, self.route.endpoint))
        return self.drop(link)

    def _warm_up(self, time: float, but: tuple[str, ...]) -> None:
        """Start connecting to the other endpoints, with Status calls whose answers are ignored.

        A link may have timed out because DNS is slow. Then each endpoint in turn would time out in its own lookup, and
        five of them would use up the default timeout. This lets the lookups run in parallel.
        """
        if time < self._warm_up_at:
            return
        self._warm_up_at = time + WARM_UP_PAUSE_S
        for endpoint in self.route.endpoints:
            if endpoint not in but and has_name(endpoint):
                request = lockd_pb2.StatusRequest()
                self.actions.append(UnaryCall(next(self.keys), endpoint, methods.STATUS, request, CONNECT_S))

    def reconnect(self, link: Link, time: float) -> None:
        """Has the next link go to the same node, if this is the link that takes new calls."""
        if link is self.current:
            self._reconnect_to = link.endpoint
            self.route.reconnecting(time)

    def drop(self, link: Link) -> list[Operation]:
        """Ends a link. Returns the calls that were on it."""
        link.state = LinkState.BROKEN
        self.all.pop(link, None)
        if link is self.current:
            self.current = None
        if link is self.standby:
            self.standby = None
        if link.is_stream:
            self.actions.append(Close(link))
        back = [*link.flying.values(), *link.outbox]
        link.flying.clear()
        link.outbox.clear()
        return back

    def fail_over(self, link: Link, time: float) -> list[Operation]:
        """From a node that failed a call, to the next; what is on its stream goes along. With one node there is
        nowhere to go.
        """
        self.route.failed(link.endpoint, time)
        if len(self.route.endpoints) == 1 and link.endpoint in self.route.endpoints:
            return []
        return self.drop(link)

    def close_if_idle(self, link: Link) -> None:
        """A link that drains is closed once it has come to its end."""
        if link.is_idle:
            self.drop(link)

    def unanswered(self, link: Link | None, endpoint: str, sent: float, time: float) -> Failure | None:
        """A call that was sent then ran out of time: by this link or, without one, to the endpoint. If nothing else has
        come back since, the connection may be dead. Returns why the link is to be given up; None: it is not (yet).
        """
        is_long = time - sent >= CONNECT_S
        if link is None:
            if is_long and endpoint:
                self.actions.append(Replace(endpoint))
        elif link in self.all and link.last_response <= sent:
            if is_long:
                return link.timeout_failure(sent, time)
            self.ask_status(link, time)
        return None

    def by_ping_key(self, key: int) -> Link | None:
        """The link that asked a question by this unary call."""
        return next((link for link in self.all if key == link.ping_key), None)

    def due(self) -> Iterable[float]:
        found = [link.due() for link in self.all]
        if found and self.credentials.has_files:
            found.append(self._reload_at)
        return found

    def _open(self, endpoint: str, time: float) -> Link:
        credentials_version = self.credentials.look()
        link = Link(
            endpoint, is_stream=endpoint not in self._no_stream, time=time, credentials_version=credentials_version
        )
        self.all[link] = None
        if link.is_stream:
            self.actions.append(Open(link))
        self.ask_status(link, time)
        return link

    def _move(self, link: Link) -> None:
        previous, self.current, self.standby = self.current, link, None
        if previous is not None:
            previous.state = LinkState.DRAINING
            self.close_if_idle(previous)
