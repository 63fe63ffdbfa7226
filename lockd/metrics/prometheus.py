"""Defines the names, units and help texts of a node's Prometheus metrics, and renders them."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime

from prometheus_client.core import CounterMetricFamily as Counter
from prometheus_client.core import GaugeMetricFamily as Gauge
from prometheus_client.core import InfoMetricFamily as Info
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from lockd import __version__
from lockd.access.authorization import AccessPolicy
from lockd.access.expiring_clients import ExpiringClients, client_name
from lockd.access.redis_refusals import Cause
from lockd.machine.apply import VERSION
from lockd.machine.quotas import QUOTA_MAX
from lockd.machine.state import State
from lockd.metrics import modes, runs
from lockd.metrics.disk import Disk
from lockd.metrics.health import NodeHealth
from lockd.metrics.labels import fixed_prefix
from lockd.metrics.locks import LockMetrics
from lockd.metrics.writes import WriteMetrics, write_time_s
from lockd.raft.api import ReplicaApi
from lockd.raft.safeguards.problems import ProblemKind
from lockd.raft.status import ReplicaStatus
from lockd.raft.succession import policy as succession
from lockd.serving.health import all_pass
from lockd.serving.metrics.calls import CallMetrics
from lockd.serving.metrics.capacity import Capacity
from lockd.serving.metrics.families import by_label, call_counts, dropped_log_lines, histogram, render
from lockd.serving.refusals import Refusals

ROLES = ("follower", "candidate", "leader", "joining")

_HOLD_HELP = (
    "Time for which locks were held, by lock name template. A takeover continues a hold. "
    "This is not the duration of a job: see lockd_periodic_job_latest_duration_seconds."
)

_LOCKS: tuple[tuple[str, str, Callable[[State], int]], ...] = (
    ("locks_held", "Holds in the cluster. One hold may cover several lock names.", lambda state: len(state.holds)),
    ("waiters", "Requests waiting for a lock in the cluster.", lambda state: len(state.waiters)),
    ("sessions", "Sessions in the cluster.", lambda state: state.sessions_count),
    ("request_records", "Request IDs that the cluster keeps to deduplicate retries.", lambda state: len(state.records)),
    ("state_size_bytes", "Estimated memory used by the replicated state.", lambda state: state.bytes),
    ("tokens", "Access tokens that were created and not revoked.", lambda state: len(state.credentials)),
    ("registry_entries", "Registered clients and resources.", lambda state: len(state.registry)),
)
_RAFT: tuple[tuple[str, str, Callable[[ReplicaApi], float]], ...] = (
    ("leader_id", "The leader's node ID, or 0 if this node cannot reach one.", lambda replica: replica.leader or 0),
    (
        "leader_silence_seconds",
        "Time since this node last heard from a leader.",
        lambda replica: replica.news_age_ms / 1000,
    ),
    (
        "slow_disk",
        "1 while this node's syncs are far slower than those of a quorum of the others.",
        lambda replica: replica.has_slow_disk,
    ),
    ("term", "The Raft term, which increases with each election.", lambda replica: replica.log.term),
    ("commit_index", "Index of the last log entry known to be committed.", lambda replica: replica.log.commit),
    ("applied_index", "Index of the last log entry applied on this node.", lambda replica: replica.log.applied),
    ("last_index", "Index of the last entry in this node's log.", lambda replica: replica.log.last),
    ("log_entries", "Number of entries in this node's log.", lambda replica: len(replica.log)),
    ("log_size_bytes", "Total size of the entries in this node's log.", lambda replica: replica.log.bytes),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sources:
    """Contains the objects from which a node's metrics are read."""

    replica: ReplicaApi
    calls: CallMetrics
    locks: LockMetrics
    writes: WriteMetrics
    refusals: Refusals
    policy: AccessPolicy
    health: NodeHealth
    open: Mapping[str, Callable[[], int]]
    """Maps each streaming method to a function that returns the number of its open streams."""
    state_bytes_max: int
    runs_max: int
    expires: Callable[[], datetime | None]
    """Returns when the node's certificate expires, or None without TLS."""
    disk: Disk
    capacity: Capacity
    expiring_clients: ExpiringClients
    redis_connections: Callable[[], int] | None = None


class Exporter:
    """Renders the metrics of one node for /metrics, and exposes its health checks."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self.live, self.ready = sources.health.live, sources.health.ready

    def text(self, accepted: str, credential: str) -> tuple[bytes, str]:
        """Returns the metrics that this caller may see, and their media type.

        `accepted` is the request's Accept header. Raises Refused if the credential is not valid.
        """
        self._sources.policy.check_valid(credential)
        return render(NodeCollector(self._sources, credential), accepted)


class NodeCollector(Collector):
    """Collects the current values of the metrics that one caller may see."""

    def __init__(self, sources: Sources, credential: str) -> None:
        """A caller that is restricted to prefixes sees the node's metrics and those of its own locks.

        It sees no totals, because they would reveal the activity of others.
        """
        self._sources, self._credential = sources, credential
        self._is_restricted = sources.policy.is_restricted(credential)
        self._can_see = sources.policy.name_filter(credential)

    def collect(self) -> Iterator[Metric]:
        self._sources.replica.events.flush()
        status = self._sources.replica.status()
        yield from self._node(status)
        yield dropped_log_lines()
        if not self._is_restricted:
            yield from self._calls()
            yield from self._totals()
            yield from self._running_out()
        yield from self._quotas()
        yield from modes.semaphores(self._sources.replica.state, self._sources.locks.templates, self._can_see)
        yield from runs.jobs(self._sources.replica.state, self._can_see)
        yield from self._times()
        yield from self._raft(status)
        yield from self._peers(status)

    def _node(self, status: ReplicaStatus) -> Iterator[Metric]:
        sources = self._sources
        about = {"version": __version__, "machine_version": str(VERSION), "node_id": str(sources.replica.me)}
        yield Info("lockd_node", "This node's ID and lockd version.", about)
        if cluster_id := sources.replica.cluster_id:
            yield Info("lockd_cluster", "The ID of the cluster that this node belongs to.", {"cluster_id": cluster_id})
        problems = {kind.value: sum(each.kind is kind for each in status.problems) for kind in ProblemKind}
        help = "Problems that this node has noticed in itself or in its peers, by kind."
        yield by_label(Gauge, "lockd_problems", help, "kind", problems)
        yield Gauge(
            "lockd_ready",
            "1 if this node is ready to serve, as reported by /readyz.",
            int(all_pass(sources.health.ready())),
        )
        if expires := sources.expires():
            yield Gauge(
                "lockd_certificate_expiry_timestamp_seconds",
                "When the first certificate of the node's chain expires, in Unix time.",
                expires.timestamp(),
            )

        if (space := sources.disk.space()).size:
            yield Gauge("lockd_disk_free_bytes", "Free space on the data directory's file system.", space.free)
            yield Gauge("lockd_disk_size_bytes", "Size of the data directory's file system.", space.size)

    def _calls(self) -> Iterator[Metric]:
        sources = self._sources
        yield call_counts("Calls completed on this node, by method and by outcome or refusal reason.", sources.calls)
        yield histogram(
            "lockd_call_duration_seconds",
            "Duration of answered calls, excluding Lock calls that may have waited for their lock.",
            "method",
            sources.calls.durations,
        )
        limits = {name: count for name, count in sources.refusals.counts.items() if not name.isupper()}
        help = "Calls that this node refused because of a limit, by the limit's name in cluster.yml."
        yield by_label(Counter, "lockd_limit_refusals", help, "limit", limits)
        yield Gauge(
            "lockd_calls_pending", "Calls on this node that have not been answered yet.", len(sources.replica.calls)
        )
        streams = {method: count() for method, count in sources.open.items()}
        yield by_label(Gauge, "lockd_open_streams", "Streams that are open at this node, by method.", "method", streams)
        if sources.redis_connections:
            yield Gauge("lockd_redis_connections", "Connections to the Redis port.", sources.redis_connections())
            causes = {cause.name.lower(): sources.refusals.counts[cause.counter] for cause in Cause}
            help = "Commands that the Redis port refused, by cause."
            yield by_label(Counter, "lockd_redis_refusals", help, "cause", causes)

    def _totals(self) -> Iterator[Metric]:
        for name, help, value in _LOCKS:
            yield Gauge(f"lockd_{name}", help, value(self._sources.replica.state))
        if limit := self._sources.state_bytes_max:
            yield Gauge(
                "lockd_state_size_max_bytes", "State size above which requests for more memory are refused.", limit
            )
        help = "Lock events since this node started. Every node counts the events of the whole cluster."
        yield by_label(Counter, "lockd_lock_events", help, "event", self._sources.locks.events())
        help = "Conversions and take-overs since this node started. Every node counts those of the whole cluster."
        yield by_label(Counter, "lockd_holds_replaced", help, "how", self._sources.locks.replacements)
        yield from modes.totals(self._sources.replica.state)
        yield from runs.totals(self._sources.replica.state, self._sources.runs_max)

    def _running_out(self) -> Iterator[Metric]:
        used = Gauge("lockd_capacity_used", "How much of a resource this node uses.", labels=["resource"])
        limit = Gauge("lockd_capacity_max", "The effective limit of a resource on this node.", labels=["resource"])
        for usage in self._sources.capacity.usages:
            used.add_metric([usage.resource], usage.used)
            limit.add_metric([usage.resource], usage.limit)
        expiry = Gauge(
            "lockd_client_certificate_expiry_timestamp_seconds",
            "When a client's certificate expires, in Unix time. Only those that are due for renewal are listed.",
            labels=["client", "address"],
        )
        for client in self._sources.expiring_clients.current():
            expiry.add_metric([client_name(client.certificate), client.certificate.host], client.certificate.expires)
        yield from (used, limit, expiry)

    def _quotas(self) -> Iterator[Metric]:
        """Yields the metrics of the quotas that the caller may see, or nothing if there are none."""
        quotas = [quota for quota in self._sources.policy.quotas(self._credential) if quota.most < QUOTA_MAX]
        labels = ["prefix", "identity", "counted"]
        used = Gauge("lockd_quota_used", "Holds, waiters, sessions or runs counted against a quota.", labels=labels)
        limit = Gauge("lockd_quota_max", "The limit that a quota sets.", labels=labels)
        for quota in quotas:
            values = [quota.prefix, quota.identity, quota.counts.name.lower()]
            used.add_metric(values, quota.used)
            limit.add_metric(values, quota.most)
        if quotas:
            yield from (used, limit)

    def _times(self) -> Iterator[Metric]:
        for name, help, times in (
            ("wait", "Time from a request to its grant, by lock name template.", self._sources.locks.waits),
            ("hold", _HOLD_HELP, self._sources.locks.holds),
        ):
            visible = {
                template: durations for template, durations in times.items() if self._can_see(fixed_prefix(template))
            }
            yield histogram(f"lockd_lock_{name}_seconds", help, "name", visible)

    def _raft(self, status: ReplicaStatus) -> Iterator[Metric]:
        replica, writes = self._sources.replica, self._sources.writes
        roles = {role: int(role == status.role) for role in ROLES}
        yield by_label(Gauge, "lockd_raft_role", "1 for the role that this node has.", "role", roles)
        for name, help, value in _RAFT:
            yield Gauge(f"lockd_raft_{name}", help, value(replica))
        transfers = {reason.value: status.automatic_transfers.get(reason, 0) for reason in succession.Reason}
        help = "Times that this node has given up leadership because of a slow disk or a priority."
        yield by_label(Counter, "lockd_raft_automatic_transfers", help, "reason", transfers)
        sizes = {"": writes.entries}
        yield histogram("lockd_raft_entry_size_bytes", "Size of the log entries written by this node.", "", sizes)
        times = {"": writes.durations}
        yield histogram("lockd_store_write_duration_seconds", "Duration of this node's synced disk writes.", "", times)
        help = "Usual duration of this node's latest disk writes without CPU time, or that of a write that hangs."
        yield Gauge("lockd_store_sync_seconds", help, write_time_s(status.sync_s, replica.writing_s))

    def _peers(self, status: ReplicaStatus) -> Iterator[Metric]:
        replica, peers = self._sources.replica, sorted(status.others)
        links = {str(peer): int(peer in status.connected) for peer in peers}
        yield by_label(Gauge, "lockd_raft_peer_connected", "1 while this node is connected to the peer.", "peer", links)
        trips = {str(peer): status.round_trips_s[peer] for peer in peers if peer in status.round_trips_s}
        help = "The network's round trip to the peer, without the time that either node spends on its disk or CPU."
        yield by_label(Gauge, "lockd_raft_peer_round_trip_seconds", help, "peer", trips)
        lags = {str(peer): replica.log.last - status.match_indexes[peer] for peer in peers if replica.is_leader}
        help = "Log entries that the peer is missing. Only the leader reports this."
        yield by_label(Gauge, "lockd_raft_peer_lag_entries", help, "peer", lags)
