"""Creates the services that answer a node's clients, and wires them to the replica and the metrics."""

import socket
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial

from google.protobuf.descriptor import ServiceDescriptor

from lockd import __version__
from lockd.access.admission import Admission
from lockd.access.authentication import Authentication
from lockd.access.authorization import AccessPolicy
from lockd.access.read_barrier import ReadBarrier
from lockd.clock import Clock
from lockd.config import Config, NodeAddress, address
from lockd.daemon.precheck import precheck
from lockd.fd_limit import connection_limits
from lockd.gateway.application import application
from lockd.history.recorder import History
from lockd.machine.outcomes import Event
from lockd.metrics.disk import Disk
from lockd.metrics.health import NodeHealth
from lockd.metrics.locks import LockMetrics
from lockd.metrics.prometheus import Exporter, Sources
from lockd.metrics.writes import WriteMetrics
from lockd.raft.event_buffer import Write
from lockd.raft.replica import Replica
from lockd.redis_port.commands import Commands
from lockd.server.api import METHODS, ROUTES, LoggedRpcs
from lockd.server.services.backup import BackupService
from lockd.server.services.diagnosis import DiagnosisService
from lockd.server.services.history import HistoryService
from lockd.server.services.lockapi import Locking
from lockd.server.services.overview import Overview
from lockd.server.services.reports import ReportService
from lockd.server.services.search import SearchService
from lockd.server.services.status import ClusterService
from lockd.server.services.steering import OperatorService
from lockd.server.services.stream import Pace, Streams
from lockd.server.services.watch import Watches
from lockd.server.services.watch_hub import WatchHub
from lockd.serving.grpc.callers import Callers
from lockd.serving.grpc.client_certs import ClientCertTracker
from lockd.serving.grpc.gathering import Gathering
from lockd.serving.grpc.rpc import FrontEnd
from lockd.serving.http.calls import HttpContext
from lockd.serving.limits.send_buffers import SendBuffers
from lockd.serving.limits.shared import SharedLimits
from lockd.serving.metrics import spans
from lockd.serving.metrics.calls import CallMetrics
from lockd.serving.refusals import Refusals
from lockd_client.proto import lockapi_pb2, lockd_pb2

_LOCKD = lockd_pb2.DESCRIPTOR.services_by_name
_LOCKAPI = lockapi_pb2.DESCRIPTOR.services_by_name


class Services:
    """Contains the gRPC service implementations of one node, and `web`, the ASGI application that serves them over
    HTTP.
    """

    def __init__(
        self,
        config: Config,
        replica: Replica,
        policy: AccessPolicy,
        is_node: Callable[[frozenset[str]], bool],
        expires: Callable[[], datetime | None],
        client_certs: ClientCertTracker | None,
        wall: Callable[[], float],
        redis_connections: Callable[[], int] | None,
    ) -> None:
        """Creates all services of a node on top of its replica.

        `is_node` checks whether a certificate's names belong to a member, and `expires` returns when this node's
        certificate expires. `client_certs` is None without TLS. `wall` returns the Unix time.
        `redis_connections` counts the connections to the Redis port, and is None if that port is off.
        """
        limits, history = config.limits, replica.history
        assert isinstance(history, History)
        self.connection_limits = connection_limits(
            config.limits.connections_max,
            serves_http=config.http is not None,
            serves_redis=config.redis_listen is not None,
        )
        self.admission = Admission(replica, limits, policy, self.connection_limits)
        self.watch_hub = WatchHub(replica.state.scalars.revision, limits.events_kept_max)
        calls = self._calls = CallMetrics(spans.if_configured())
        self._locks, self._writes = LockMetrics(), WriteMetrics()
        refusals, shared = Refusals(), SharedLimits(SendBuffers(limits.unsent_bytes_max))
        self._addresses: dict[int, str] = {}
        self._web_addresses: dict[int, str] = {}
        self.update_addresses(config.nodes)
        self.disk = Disk(config.data_dir)
        self.cluster = cluster = ClusterService(
            replica,
            self._addresses,
            __version__,
            policy,
            refusals,
            state_bytes_max=limits.state_bytes_max,
            expires=expires,
            web=self._web_addresses,
            writes=self._writes,
            disk=self.disk,
        )
        self.diagnosis = diagnosis = DiagnosisService(self.admission, cluster)
        replica.exchange_health(diagnosis.own_health, diagnosis.note_health)
        self.streams = Streams(self.admission, cluster, refusals, shared, calls)
        replica.events.subscribe(
            on_events=self._publish, on_notices=self.streams.notices.deliver, on_writes=self._record_writes
        )
        self.watches = Watches(self.watch_hub, self.admission)
        parts = (
            LoggedRpcs(self.admission),
            self.streams,
            self.watches,
            Overview(self.admission),
            SearchService(self.admission),
            HistoryService(self.admission, history),
            ReportService(self.admission, history, wall),
            cluster,
            diagnosis,
            OperatorService(replica, policy),
            BackupService(replica, policy, self._addresses, __version__, limits.ttl_max_ms),
        )
        services: dict[ServiceDescriptor, tuple[object, ...]] = dict.fromkeys(_LOCKD.values(), parts)
        services[_LOCKAPI["Locking"]] = (Locking(self.admission),)
        authentication = Authentication(
            policy, ReadBarrier(replica.calls.pass_barrier).catch_up, is_node, cluster.expiring_clients
        )
        self.health = NodeHealth(self.admission, expires)
        monitor = Exporter(
            Sources(
                replica=replica,
                writes=self._writes,
                calls=calls,
                locks=self._locks,
                refusals=refusals,
                policy=policy,
                health=self.health,
                open={"Stream": self.streams.count, "Watch": self.watches.count},
                state_bytes_max=limits.state_bytes_max,
                runs_max=limits.runs_max,
                expires=expires,
                disk=self.disk,
                capacity=cluster.capacity,
                expiring_clients=cluster.expiring_clients,
                redis_connections=redis_connections,
            )
        )
        self.http_context = HttpContext(
            services,
            authentication,
            refusals,
            shared,
            limits.message_bytes,
            calls,
            monitor,
            lambda: replica.cluster_id,
            precheck=partial(precheck, self.admission),
        )
        self.web = application(
            ROUTES, self.http_context, _host_names(config), config.http_origins, requires_tokens=config.auth is not None
        )
        self.grpc_context = FrontEnd(
            Callers(authentication, client_certs),
            refusals,
            lambda: cluster.leader_address,
            limits.message_bytes,
            shared,
            calls,
            lambda: replica.cluster_id,
            Gathering(METHODS),
        )

    def redis_commands(self, config: Config, clock: Clock) -> Commands:
        """Creates the commands of the Redis port, with the authentication, limits and metrics of the other ports."""
        shared = self.http_context
        return Commands(
            config,
            self.admission,
            shared.authentication,
            shared.refusals,
            shared.limits,
            shared.calls,
            clock,
            self.diagnosis.serving_peers,
        )

    def _publish(self, events: Sequence[Event], revision: int) -> None:
        """Passes the lock events of one log entry to the watchers and the metrics."""
        self.watch_hub.publish(events, revision)
        self._locks.record(events)

    def _record_writes(self, writes: Sequence[Write]) -> None:
        self._writes.record(writes)
        self._calls.flush()

    def update_addresses(self, nodes: Iterable[NodeAddress]) -> None:
        """Records the gRPC and HTTP addresses at which these members serve clients."""
        for node in nodes:
            self._addresses[node.id] = node.endpoint
            self._web_addresses[node.id] = address(node.host, node.http_port) if node.http_port else ""

    def allow_origins(self, config: Config) -> None:
        """Applies the host names and http_origins of a reloaded configuration to HTTP requests."""
        self.web.allow(_host_names(config), config.http_origins)

    def end_revoked(self) -> None:
        """Ends the streams and watches whose access tokens are no longer valid."""
        self.streams.end_revoked()
        self.watches.end_revoked()

    async def reconnect_clients(self, pace: Pace) -> None:
        """Asks all streams and watches to reconnect, and awaits `pace` after each."""
        await self.streams.ask_to_reconnect(pace)
        await self.watches.ask_to_reconnect(pace)

    def begin_shutdown(self) -> None:
        """Begins shutdown by refusing new calls and ending the streams. Calls in flight are still answered."""
        self.admission.is_stopping = True
        self.streams.end()
        self.watch_hub.end()


def _host_names(config: Config) -> set[str]:
    """Returns the names that HTTP requests may use for this node."""
    return {socket.gethostname(), *(node.host for node in config.nodes)}
