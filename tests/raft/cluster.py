"""Runs real replicas in simulated time, connected by a link that a test can cut, observe and rewrite."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from msgspec import structs

from lockd.config.values import HistoryLimits
from lockd.history.attached import AttachedHistory
from lockd.machine import commands as c
from lockd.machine.constants import VERSION
from lockd.machine.outcomes import Applied, Outcome
from lockd.persistence.memory import MemorySnapshots, MemoryView
from lockd.raft import peer_messages
from lockd.raft.errors import LinkError, RaftError
from lockd.raft.journal import Journal, WriteBatch
from lockd.raft.peer_messages import Content, Envelope
from lockd.raft.ports import LinkEvents
from lockd.raft.proposal_queue import Authorizer, allow_all
from lockd.raft.replica import Replica
from lockd.raft.settings import Settings, Timing
from tests.raft.open_replica import OpenReplica
from tests.suites.simulation.world import Process, World

HOP_S = 0.001
WRITE_S = 0.001

worlds: list[World] = []
"""The worlds of the clusters that the current test has made."""


class Disk:
    """A store that survives its process. Writes block while `held` is true."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.snapshot_files = MemorySnapshots()
        self.batches: list[dict[bytes, bytes | None]] = []
        self.held = False
        self.will_reopen = self.is_slow = False
        self.write_s = WRITE_S

    def get(self, key: bytes) -> bytes | None:
        return self.records.get(key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        return MemoryView(self.records).scan(prefix, start)

    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        await _pass(self.write_s)
        while self.held:
            await _pass(WRITE_S)
        self.batches.append(dict(batch))
        land(self.records, batch)

    def view(self) -> MemoryView:
        return MemoryView(self.records)

    @property
    def journal(self) -> Journal:
        """The journal that a node would load from this disk."""
        return Journal(self, WriteBatch())


def land(records: dict[bytes, bytes], batch: Mapping[bytes, bytes | None]) -> None:
    for key, value in batch.items():
        if value is None:
            records.pop(key, None)
        else:
            records[key] = value


async def _pass(seconds: float) -> None:
    loop = asyncio.get_running_loop()
    over = loop.create_future()
    loop.call_later(seconds, over.set_result, None)
    await over


class Watched(OpenReplica):
    """A replica that records its state after every entry."""

    history: AttachedHistory
    states: dict[int, list[object]]

    def _note_applied(self, index: int, term: int, entry: c.Entry, applied: Applied) -> None:
        super()._note_applied(index, term, entry, applied)
        self.states[index] = list(self.state.all_records())


class Member:
    """A simulated node, whose disk outlives its processes. It also implements its own end of the link."""

    def __init__(self, cluster: Cluster, id: int) -> None:
        self.cluster, self.id = cluster, id
        self.disk = Disk()
        self.process = Process(cluster.world, f"node{id}")
        self.process.alive = False
        self.replica: Watched
        self.failure: Exception | None = None
        self.judge: Authorizer = allow_all
        self.machine_version = VERSION
        """The newest state machine version that the node supports after its next start."""
        self.max_machine_version = 0
        self.file = frozenset[int]()
        """The nodes that its cluster.yml names, if they are not all nodes of the cluster."""
        self.states: dict[int, list[object]] = {}

    def boot(self) -> None:
        self.failure = None
        self.process = Process(self.cluster.world, f"node{self.id}")
        self.replica = Watched(
            self.id,
            self.file or frozenset(self.cluster.members),
            store=self.disk,
            snapshot_files=self.disk.snapshot_files,
            link=self,
            clock=self,
            rng=random.Random(self.cluster.world.rng.getrandbits(64)),
            offload=self._offload,
            open_history=partial(AttachedHistory, self.disk, self, self._offload, HistoryLimits()),
            settings=replace(
                self.cluster.settings,
                machine_version=self.machine_version,
                max_machine_version=self.max_machine_version,
            ),
            authorizer=lambda credential, command: self.judge(credential, command),
        )
        self.replica.states = self.states
        self.process.start(self._run())
        self.cluster.joined(self)

    def monotonic(self) -> float:
        return 1000.0 + self.cluster.world.now

    async def _run(self) -> None:
        try:
            await self.replica.run()
        except Exception as error:
            self.failure = error
            self.process.alive = False

    def kill(self) -> None:
        self.process.kill()
        self.cluster.left(self)

    def lose_disk(self) -> None:
        self.disk = Disk()

    def propose(self, make: Callable[[c.CallId], c.Command], timeout_s: float = 5.0) -> Proposal:
        proposal = Proposal()
        self.process.call(lambda: self.process.start(proposal.run(self.replica, make, timeout_s)))
        return proposal

    async def _offload(self, work: Callable[[], object]) -> object:
        await _pass(WRITE_S)
        return work()

    # -- the link

    async def start(self, events: LinkEvents) -> None:
        raise AssertionError("the cluster connects its members")

    async def stop(self) -> None:
        pass

    def send(self, peer: int, data: bytes) -> None:
        self.cluster.carry(self.id, peer, data)

    async def fetch(self, peer: int, sha256: bytes, offset: int) -> AsyncIterator[bytes]:
        body = self.cluster.members[peer].replica.open_snapshot(sha256, offset)
        if body is None:
            raise LinkError("no such snapshot")
        async for chunk in body:
            await _pass(HOP_S)
            if self.cluster.is_cut(peer, self.id):
                raise LinkError("the connection broke")
            yield chunk


class Proposal:
    """Proposes a command, and keeps its outcome or error."""

    def __init__(self) -> None:
        self.outcome: Outcome | RaftError | None = None

    async def run(self, replica: Replica, make: Callable[[c.CallId], c.Command], timeout_s: float) -> None:
        try:
            self.outcome = await replica.calls.propose(make(replica.calls.new_call()), timeout_s)
        except RaftError as error:
            self.outcome = error


class Cluster:
    def __init__(self, size: int = 3, *, seed: int = 1, compact_entries: int = 10_000, boot: bool = True) -> None:
        self.world = World(seed)
        worlds.append(self.world)
        self.settings = Settings(timing=Timing(), compact_entries=compact_entries, wall=lambda: 1e9 + self.world.now)
        self.members: dict[int, Member] = {}
        self.cut: set[tuple[int, int]] = set()
        """The (source, target) pairs between which all messages are dropped."""
        self.taps: list[Callable[[int, int, Envelope], Content | None]] = []
        """Callbacks that get (source, target, envelope) for each message, and return its content or None to drop it."""
        self.hop_s: Callable[[int, int], float] = lambda _source, _target: HOP_S
        """Returns the time that a message takes from one node to another."""
        self._connections = 0
        for id in range(1, size + 1):
            self.members[id] = Member(self, id)
        for member in self.members.values() if boot else ():
            member.boot()

    # -- time

    def run(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def until(self, condition: Callable[[], Any], within: float = 30.0) -> None:
        """Runs, in simulated time, until the condition holds."""
        end = self.world.now + within
        while not condition():
            if self.world.now >= end:
                failures = {member.id: member.failure for member in self.members.values() if member.failure}
                raise AssertionError(f"not within {within} s of simulated time; failed nodes: {failures}")
            self.run(0.005)

    # -- members

    @property
    def alive(self) -> list[Member]:
        return [member for member in self.members.values() if member.process.alive]

    @property
    def leader(self) -> Member:
        """The leader that can append entries. Reading this runs the cluster until there is one."""
        self.until(lambda: self._leaders())
        return self._leaders()[-1]

    def _leaders(self) -> list[Member]:
        leading = [m for m in self.alive if m.replica.engine.is_leader and m.replica.reaches_leader]
        return sorted(leading, key=lambda member: member.replica.engine.term)

    @property
    def followers(self) -> list[Member]:
        leader = self.leader
        return [member for member in self.members.values() if member is not leader]

    def isolate(self, member: Member) -> None:
        self.cut |= {(member.id, peer) for peer in self.members} | {(peer, member.id) for peer in self.members}

    def heal(self) -> None:
        self.cut.clear()

    def settle(self) -> None:
        """Runs until all live nodes have the same applied index."""
        self.until(lambda: len({member.replica.journal.applied for member in self.alive}) == 1)

    # -- work

    def acquire(self, number: int, through: Member | None = None) -> Proposal:
        return (through or self.leader).propose(lambda call: acquire(call, number))

    def do(self, numbers: range, through: Member | None = None) -> None:
        """Acquires one lock per number, each in its own entry."""
        for number in numbers:
            proposal = self.acquire(number, through)
            self.until(lambda done=proposal: done.outcome is not None)  # type: ignore[misc]
            assert not isinstance(proposal.outcome, RaftError), proposal.outcome

    # -- the link

    def is_cut(self, source: int, target: int) -> bool:
        files = [self.members[id].file for id in (source, target) if id in self.members]
        return (source, target) in self.cut or any(file and not {source, target} <= file for file in files)

    def carry(self, source: int, target: int, data: bytes) -> None:
        envelope = peer_messages.decode(data)
        for tap in self.taps:
            content = tap(source, target, envelope)
            if content is None:
                return
            envelope = structs.replace(envelope, content=content)
        member, process = self.members[target], self.members[target].process
        connection = self._connections
        if self.is_cut(source, target) or not process.alive:
            return
        deliver = member.replica.on_frame
        changed = peer_messages.encode(envelope)
        self.world.later(self.hop_s(source, target), lambda: process.call(deliver, source, connection, changed))

    def joined(self, member: Member) -> None:
        self._connections += 1
        for peer in self.alive:
            if peer is not member:
                peer.process.call(peer.replica.link_up, member.id)
                member.process.call(member.replica.link_up, peer.id)
        for id in (member.file or self.members.keys()) - {peer.id for peer in self.alive}:
            member.process.call(member.replica.link_down, id)

    def left(self, member: Member) -> None:
        for peer in self.alive:
            peer.process.call(peer.replica.link_down, member.id)


def acquire(call: c.CallId, number: int) -> c.Acquire:
    request = c.Request(c.Key("test", c.FREE_ID + b"%016d" % number), b"asked %d" % number, 240_000)
    return c.Acquire(call=call, request=request, wants=(c.Want(f"lock{number}", c.Mode.EXCLUSIVE),))
