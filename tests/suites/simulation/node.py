"""A simulated node: the real replica, journal, engine and services over a simulated disk, link and clock."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from functools import partial
from random import Random
from typing import Any

from lockd import __version__
from lockd.access.admission import Admission
from lockd.access.authorization import AccessPolicy
from lockd.config import Limits
from lockd.config.values import HistoryLimits
from lockd.history.attached import AttachedHistory
from lockd.machine import commands as c
from lockd.machine.outcomes import Applied
from lockd.metrics.disk import Disk
from lockd.metrics.writes import WriteMetrics
from lockd.persistence.memory import MemoryStore
from lockd.raft.errors import Fatal, LinkError, Removed, VotersDropped
from lockd.raft.journal import _JOINED, Journal, WriteBatch
from lockd.raft.safeguards import row_count
from lockd.raft.settings import Preferences, Settings, Timing
from lockd.raft.snapshot import LoadedSnapshot
from lockd.server.api import LoggedRpcs
from lockd.server.services.status import ClusterService
from lockd.server.services.stream import Streams
from lockd.serving.caller import Caller
from lockd.serving.errors import Refused
from lockd.serving.grpc.rpc import Receive
from lockd.serving.limits.send_buffers import SendBuffers
from lockd.serving.limits.shared import SharedLimits
from lockd.serving.refusals import Refusals
from lockd_client.proto import lockd_pb2 as pb
from tests.raft.open_replica import OpenReplica
from tests.suites.simulation import disk
from tests.suites.simulation.network import Network, SimLink
from tests.suites.simulation.referee import Referee, Violation
from tests.suites.simulation.taint import OUTVOTED, TAINTED
from tests.suites.simulation.world import Process, World

HISTORY = HistoryLimits(notable_bytes=20_000, routine_bytes=4_000, parts=4)
UNIX_START = 1e9
"""Every simulation starts at this Unix time."""


class SimClock:
    """A monotonic clock that runs at its own rate. Like a real one, it advances with every reading."""

    def __init__(self, world: World, rate: float) -> None:
        self._world, self._rate, self._latest = world, rate, 0.0

    def monotonic(self) -> float:
        self._latest = max(1000.0 + self._world.now * self._rate, math.nextafter(self._latest, math.inf))
        return self._latest


class WatchedReplica(OpenReplica):
    """A replica that reports every applied entry and every timestamp to the referee."""

    history: AttachedHistory
    referee: Referee
    is_truce: Callable[[], bool]
    on_append: Callable[[], object] | None = None
    """A callback that runs whenever this leader has appended an entry with commands."""
    is_behind = is_foreign = is_tainted = was_outvoted = False
    untrusted_terms: frozenset[int] = frozenset()
    """The terms in which this node led with an outvoted or disputed state, which makes it hand over."""

    def _run_periodic_work(self, now: float) -> None:
        if self.is_truce():  # the mistake that is being made needs a stable leader
            self.succession._policy._elected_at = now
        super()._run_periodic_work(now)
        if self.engine.is_leader and not self.divergence.is_trusted:
            self.untrusted_terms |= {self.journal.term}
        while self.succession.transfers:
            reason, count = self.succession.transfers.popitem()
            self.referee.counts[f"transfers for {reason}"] += count
        if problem := self.referee.taint.problem(self):
            raise Violation(problem)

    def _install(self, snapshot: LoadedSnapshot) -> None:
        super()._install(snapshot)
        if self.state is snapshot.state:
            self.referee.taint.installed(self)

    def _lead(self, *, is_full: bool) -> None:
        waiting, last = len(self.leadership.queue), self.journal.last
        if self.engine.is_leader and self.members.is_removed:
            raise Violation(f"node {self.me} has applied its own removal, and leads on")
        super()._lead(is_full=is_full)
        if self.journal.last > last:
            self.referee.appended(in_flight=self.journal.last - self.journal.commit)
        if (reign := self.leadership.active_term) and reign.has_begun and not self.is_foreign:
            self.referee.stamped(reign.term, int(reign._reading_ms))
        if len(self.leadership.queue) < waiting and self.on_append:
            self.on_append()

    @property
    def _has_work(self) -> bool:
        return self._ticker.is_requested if self.is_behind else super()._has_work

    async def _write(self) -> None:
        self._write_began_at = self._clock.monotonic()
        await super()._write()

    @property
    def writing_s(self) -> float:
        """The replica's own measure is in real time."""
        return 0.0 if self._writing_since is None else self._clock.monotonic() - self._write_began_at

    def fall_behind(self) -> None:
        """Stops applying entries, as if the node had a long backlog."""
        self.is_behind = True
        self.engine.apply = lambda: None  # type: ignore[method-assign]  # of this one engine

    def resume_applying(self) -> None:
        if self.is_behind:
            self.is_behind = False
            del self.engine.apply

    def _note_applied(self, index: int, term: int, entry: c.Entry, applied: Applied) -> None:
        super()._note_applied(index, term, entry, applied)
        if not self.is_foreign:
            self.referee.applied(self.me, index, term, entry, applied, self.state)
            self.referee.taint.applied(index, self.state)


class SimNode:
    def __init__(
        self,
        world: World,
        network: Network,
        referee: Referee,
        id: int,
        members: frozenset[int],
        compact_entries: int,
    ) -> None:
        self.world, self.network, self.referee = world, network, referee
        self.id, self.name, self.members = id, f"node{id}", members
        self.address = f"{self.name}.invalid:2080"
        self.settings = Settings(
            timing=Timing(),
            compact_entries=compact_entries,
            checkpoint_gap_s=0.5,
            wall=lambda: UNIX_START + world.now,
        )
        self.disk = disk.Disk(world)
        self.clock = SimClock(world, 1 + world.rng.choice((-0.01, 0.0, 0.01)))
        self.link = SimLink(network, self)
        self.process = Process(world, self.name)
        self.process.alive = False
        self._worker_free = 0.0
        self.replica: WatchedReplica
        self.service: LoggedRpcs
        self.in_service = True
        """Whether clients know about this node."""
        self.on_removed: Callable[[], object] = lambda: None
        self.old_disk: dict[bytes, bytes] = {}
        """The records of a replaced disk, as they were when it was lost."""
        self.spare_disk: dict[bytes, bytes] = {}
        """The records of the current disk, while an old one is in its place."""
        self.is_foreign = False
        """Whether the node runs on the data directory of another cluster."""
        self.stale_file = frozenset[int]()
        """The nodes that this node's cluster.yml names while it is out of date."""
        self.expected: dict[type[Fatal], Callable[[], object]] = {}
        """The errors with which the node may stop once, each with the action to take then."""
        self.priority_max = 0
        self.is_truce: Callable[[], bool] = bool
        network.nodes[id] = self

    def boot(self, file: frozenset[int] = frozenset()) -> None:
        """Starts a process. `file` is what its cluster.yml names, if that is not the current members."""
        self.process = Process(self.world, self.name)
        if self.referee.rosters:  # the operator keeps cluster.yml up to date
            self.members = file or frozenset(self.referee.roster.voters) | {self.id}
        self.link = SimLink(self.network, self)
        rng = Random(self.world.rng.getrandbits(64))
        offload = partial(self._offload, self.process)
        self.replica = WatchedReplica(
            self.id,
            self.stale_file or self.members,
            store=self.disk,
            snapshot_files=self.disk.snapshot_files,
            link=self.link,
            clock=self.clock,
            rng=rng,
            offload=offload,
            open_history=partial(AttachedHistory, self.disk, self.link, offload, HISTORY),
            settings=self.settings,
        )
        self.replica.referee, self.replica.is_foreign = self.referee, self.is_foreign
        self.replica.reader = None  # The referee compares all nodes' answers.
        self.replica.is_truce = self.is_truce
        self.replica.is_tainted, self.replica.was_outvoted = TAINTED in self.disk.records, OUTVOTED in self.disk.records
        self._check_row_count()
        self.replica.set_preferences(Preferences({self.id: rng.randint(0, self.priority_max)}))
        self._answering: dict[str, asyncio.Task[Any]] = {}
        self.admission = Admission(self.replica, Limits(), AccessPolicy(None, lambda: self.replica.state))
        self.service = LoggedRpcs(self.admission)
        self._streams = self._new_streams()
        self.replica.events.subscribe(on_notices=self._streams.notices.deliver)
        self.process.start(self._run())
        self.network.node_is_up(self)

    def _check_row_count(self) -> None:
        """Fails on a false alarm at the start, including one that a single node would only log."""
        written = row_count.load(self.disk, self.replica.journal.state_index)
        found = self.replica.state.row_count
        if written not in (None, found) and not self.replica.is_tainted:
            raise Violation(f"the sound node {self.id} wrote {written} rows, and has started with {found}")

    def _new_streams(self) -> Streams:
        limits, refusals = self.admission.limits, Refusals()
        self.cluster = ClusterService(
            self.replica,
            {node.id: node.address for node in self.network.nodes.values()},
            __version__,
            self.admission.policy,
            refusals,
            state_bytes_max=limits.state_bytes_max,
            expires=lambda: None,
            web={},
            writes=WriteMetrics(),
            disk=Disk(None),
        )
        return Streams(self.admission, self.cluster, refusals, SharedLimits(SendBuffers(limits.unsent_bytes_max)))

    async def _run(self) -> None:
        try:
            await self.replica.run()
        except Removed:
            self.world.later(0.0, self.on_removed)
        except Fatal as error:
            if isinstance(error, VotersDropped) and self.referee.rosters:
                self.world.later(0.0, self._boot_with_old_file, self.process)
                return
            if type(error) not in self.expected:
                raise
            self.world.later(0.0, self.expected.pop(type(error)))

    def _boot_with_old_file(self, refused: Process) -> None:
        """Puts back a voter that was taken out of the file before this node knew that its removal was committed."""
        if refused.alive:
            self.kill()
            self.boot(frozenset(self.replica.members.config.voters) | {self.id})

    def knows(self, peer: SimNode) -> bool:
        """Returns whether this node's cluster.yml lets it talk to a peer."""
        return not self.stale_file or peer.id in self.stale_file

    @property
    def has_joined(self) -> bool:
        """Whether the node runs with its own disk and file, and would still vote after a crash at this moment."""
        is_mistaken = self.is_foreign or self.stale_file or self.expected
        return self.process.alive and _JOINED in self.disk.records and not is_mistaken

    def kill(self) -> None:
        self.process.kill()
        if isinstance(self.disk, disk.CarelessDisk):
            self.disk.crash()
        self.network.node_is_dead(self)

    def receive(self, peer: int, connection: int, data: bytes) -> None:
        if not self.process.alive:
            return
        sender = self.network.nodes[peer]
        is_from_running_process = sender.process.alive and sender.link.connections.get(self.id) == connection
        if sender.disk.before_loss and self._leads_last and is_from_running_process:
            sender.disk.forget_loss()  # what it sent before that is refused from now on
        self.process.call(self.replica.on_frame, peer, connection, data)

    @property
    def _leads_last(self) -> bool:
        """Whether this node is the leader with the highest term."""
        engines = [node.replica.engine for node in self.network.nodes.values() if node.process.alive]
        return self.replica.engine.is_leader and not any(
            engine.is_leader and engine.term > self.replica.engine.term for engine in engines
        )

    def serve(self, call: str, method: str, message: Any, timeout_s: float, reply: Callable[[object], None]) -> None:
        """Handles a client's call, and passes the response or the refusal to `reply`."""
        if self.process.alive:
            self.process.call(self._begin, call, partial(self._answer, method, message, timeout_s, reply))

    def serve_stream(self, call: str, receive: Receive, reply: Callable[[object], None]) -> None:
        """Handles a client's stream, and passes each response, and the refusal that ends it, to `reply`."""
        self.process.call(self._begin, call, partial(self._answer_stream, call, receive, reply))

    def _begin(self, call: str, answer: Callable[[], Coroutine[Any, Any, None]]) -> None:
        task = self.process.start(answer())
        self._answering[call] = task
        task.add_done_callback(lambda _: self._answering.pop(call, None))

    def hang_up(self, call: str) -> None:
        """Tells the node that the connection of this call has broken."""
        if self.process.alive and call in self._answering:
            self.process.call(self._answering[call].cancel)

    async def _answer(self, method: str, message: Any, timeout_s: float, reply: Callable[[object], None]) -> None:
        try:
            service = self._streams.cluster if method == "Status" else self.service
            response = await getattr(service, method)(message, Caller("sim", timeout_s))
        except Refused as refused:
            reply(refused)
            return
        if method in ("Lock", "Convert", "TakeOver") and response.acquired:
            self.referee.acknowledged(response.token, self)
        reply(response)

    async def _answer_stream(self, call: str, receive: Receive, reply: Callable[[object], None]) -> None:
        async def send(data: bytes) -> None:
            response = pb.StreamResponse.FromString(data)
            for result in response.results:
                answer = getattr(result, result.WhichOneof("what") or "error")
                if isinstance(answer, pb.LockResponse) and answer.acquired:
                    self.referee.acknowledged(answer.token, self)
            reply(response)

        try:
            await self._streams.Stream(receive, Caller(call), send)
        except Refused as refused:
            reply(refused)

    def stop(self) -> None:
        """Acts like SIGTERM: refuses new calls, ends the waiting ones, and transfers leadership."""
        self.admission.is_stopping = True
        self.replica.calls.end_waiting_calls()
        self.replica.transfer_leadership()

    async def _offload(self, process: Process, work: Callable[[], object]) -> object:
        """Runs blocking work in the node's one worker thread, in the order in which it came."""
        self._worker_free = max(self._worker_free, self.world.now) + self.world.rng.uniform(0.0, 0.02)
        await asyncio.sleep(self._worker_free - self.world.now)
        if not process.alive:  # a peer was reading from it
            raise LinkError("the connection broke")
        return work()


def disk_of(node: SimNode) -> int:
    return Journal(MemoryStore(node.disk.records), WriteBatch()).storage_id or node.id
