"""Disables lockd's defences one at a time, to check that the simulator notices (`make suite NAME=mutants`).

A numbered mutant disables all defences against that fault in docs/internals/engine.md. Use only forms of `patch` that
fail if their target is missing, or a mutant could silently disable nothing after a rename.

Only the mutants of mutants_of_mistakes.py run with operators' mistakes. Those of this file, mutants_of_rules.py and
mutants_of_members.py run without pre-vote, which prevents many of the elections that expose them. Python clients
take part only for the mutants of the client, of modes and of runs.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from pysyncobj import SyncObjConf

from lockd.machine import apply as machine
from lockd.machine.commands import Batch, Entry
from lockd.machine.outcomes import Applied
from lockd.machine.state import State
from lockd.raft.engine.adapter import REGULAR, Engine
from lockd.raft.engine.filters import FilteredAppend, SequenceFilter, VoteTracker
from lockd.raft.engine.library import LibraryMessage, from_library
from lockd.raft.engine.messages import AppendEntries, Message, SnapshotHeartbeat
from lockd.raft.journal import LOG, Journal
from lockd.raft.leader import Leader
from lockd.raft.leader_term import LeaderTerm
from lockd.raft.membership.catch_up import CatchUp
from lockd.raft.membership.join import Joiner
from lockd.raft.peer_messages import Propose, SnapshotManifest
from lockd.raft.pipeline import Pipeline
from lockd.raft.replica import Replica
from lockd.raft.snapshot import LoadedSnapshot
from tests.raft.open_replica import OpenReplica
from tests.suites.simulation.disk import CarelessDisk
from tests.suites.simulation.mutants_of_client import CLIENT
from tests.suites.simulation.mutants_of_mistakes import MISTAKES, writes_are_not_compared
from tests.suites.simulation.mutants_of_modes import MODES
from tests.suites.simulation.mutants_of_rules import RULES
from tests.suites.simulation.mutants_of_runs import RUNS
from tests.suites.simulation.mutants_of_stops import STOPS
from tests.suites.simulation.mutants_of_waits import WAITS

Mutant = Callable[[], AbstractContextManager[None]]
Mutants = Mapping[str, tuple[Mutant, int]]
"""Maps each mutant's name to its patches, and to the number of nodes needed to expose it."""
Off = Iterator[None]


@contextlib.contextmanager
def _in_any_order() -> Off:
    """Accepts reordered envelopes. They look like a rollback, so that check is disabled too, or it would hide the
    bug.
    """
    with patch.object(SequenceFilter, "is_fresh", lambda *_: True), writes_are_not_compared():
        yield


@contextlib.contextmanager
def _counting(counts: Callable[[State, Batch, int], bool]) -> Off:
    with patch.object(machine, "counts", counts), patch("lockd.raft.replica.counts", counts):
        yield


@contextlib.contextmanager
def nothing_is_synced() -> Off:
    """Fault 2: a write returns before it is on disk."""
    with patch("tests.suites.simulation.disk.Disk", CarelessDisk):
        yield


@contextlib.contextmanager
def appends_are_not_filtered() -> Off:
    """Fault 3: PySyncObj receives AppendEntries messages unfiltered and in any order."""

    def as_it_comes(message: AppendEntries, _journal: Journal) -> FilteredAppend:
        return FilteredAppend(message, None)

    with _in_any_order(), patch("lockd.raft.engine.filters.filter_append", as_it_comes):
        yield


@contextlib.contextmanager
def acknowledgements_of_any_term() -> Off:
    """Fault 4: acknowledgements count in any term and any order."""

    def as_it_comes(message: Message, **_: Any) -> Message:
        return message

    with _in_any_order(), patch("lockd.raft.engine.filters.filter_acknowledgement", as_it_comes):
        yield


@contextlib.contextmanager
def older_snapshots_are_installed() -> Off:
    """Fault 5: a snapshot is installed whenever it is offered, even if the node has applied more."""
    install = Replica._install

    def whenever(self: CatchUp, peer: int, term: int, manifest: SnapshotManifest) -> None:
        self._engine.deliver(peer, term, SnapshotHeartbeat())
        if manifest.index and not self._snapshots.is_fetching and self.fetched is None:
            self._fetch(peer, manifest)

    def anyway(self: OpenReplica, body: LoadedSnapshot) -> None:
        self.journal.applied = 0
        install(self, body)

    with patch.object(CatchUp, "_on_manifest", whenever), patch.object(Replica, "_install", anyway):
        yield


@contextlib.contextmanager
def a_message_without_position_commits() -> Off:
    """Fault 6: a message without a position commits the whole log of the follower."""

    def to_the_end(_message: Message, journal: Journal) -> Message:
        return SnapshotHeartbeat(journal.last)

    with patch("lockd.raft.engine.filters.without_position", to_the_end):
        yield


@contextlib.contextmanager
def the_log_is_cut_before_the_state_is_written() -> Off:
    """Fault 7: the log is compacted in a separate write, before the state that covers it is stored."""
    write = Replica._write

    async def in_two(self: OpenReplica) -> None:
        records = self.batch.records
        cut = {key: None for key, value in records.items() if value is None and key.startswith(LOG)}
        if cut:
            await self._store.write(cut)
        await write(self)

    with patch.object(Replica, "_write", in_two):
        yield


@contextlib.contextmanager
def a_snapshot_is_labelled_ahead() -> Off:
    """Fault 8: a snapshot is made before the state that its label names has been written."""
    write = Replica._write

    async def too_soon(self: OpenReplica) -> None:
        if self.compaction.wants_state:
            self.compaction.start(self._store, self._tasks.start, frozenset({self.me}))
        await write(self)

    with patch.object(Replica, "_write", too_soon):
        yield


@contextlib.contextmanager
def messages_overtake_the_sync() -> Off:
    """Fault 9: acknowledgements and answers leave before the sync, and a leader counts its own copy before it."""
    write = Replica._write

    async def overtaken(self: OpenReplica) -> None:
        self.journal.note_synced()
        self._flush()
        await write(self)

    with patch.object(Replica, "_write", overtaken):
        yield


@contextlib.contextmanager
def votes_are_counted_not_attributed() -> Off:
    """Fault 10: a vote that comes twice counts twice. This shows with five nodes."""
    with _in_any_order(), patch.object(VoteTracker, "admits", lambda *_: True):
        yield


@contextlib.contextmanager
def _library_queue_enabled() -> Off:
    """Sends entries through PySyncObj's own queue, which forwards them to whichever node leads at the time."""
    take = Leader.receive_forwarded

    def queued(self: Engine, data: bytes) -> int:
        self._raft._applyCommand(data, None, 0)
        return 0

    def forwarding(message: LibraryMessage) -> Message | Propose | None:
        return Propose([(message["command"], "")]) if message["type"] == "apply_command" else from_library(message)

    def taking(self: Leader, peer: int, commands: Sequence[tuple[bytes, str]]) -> None:
        if commands[0][0][:1] == REGULAR:  # an entry; a proposed command begins otherwise
            self._engine._raft._applyCommand(commands[0][0], None)
        else:
            take(self, peer, commands)

    def waiting(**conf: Any) -> SyncObjConf:  # for a leader, as is PySyncObj's default
        return SyncObjConf(**{**conf, "commandsWaitLeader": True})

    with (
        patch("lockd.raft.engine.library.SyncObjConf", waiting),
        patch.object(Engine, "append", queued),
        patch.object(Pipeline, "add", lambda *_: None),  # a queued entry has no index yet
        patch("lockd.raft.engine.library.from_library", forwarding),
        patch.object(Leader, "receive_forwarded", taking),
    ):
        yield


@contextlib.contextmanager
def queued_entries_go_to_the_next_leader() -> Off:
    """Fault 12: a deposed leader's queued entries go to the next leader, and take effect in its term."""
    with _library_queue_enabled(), _counting(lambda *_: True):
        yield


@contextlib.contextmanager
def a_stale_entry_moves_the_clock() -> Off:
    """An entry from an earlier epoch advances the clock. Only PySyncObj's queue can produce such entries."""
    apply = machine.apply

    def moved(state: State, entry: Entry, term: int, reader: int | None) -> Applied:
        if isinstance(entry, Batch) and entry.stamp_ms > state.scalars.clock_ms:
            state.set_scalars(clock_ms=entry.stamp_ms)
        return apply(state, entry, term, reader)

    with _library_queue_enabled(), patch("lockd.raft.replica.apply", moved):
        yield


@contextlib.contextmanager
def _begin_epoch_is_delayed() -> Off:
    """Delays BeginEpoch, so that entries queued by deposed leaders can be appended before it.

    Those entries take effect until the next epoch begins, in whichever term they are appended. That alone is harmless.
    """
    follow = Leader.update_role
    held: dict[int, tuple[int, float, bytes]] = {}

    def by_epoch(state: State, entry: Batch, _term: int) -> bool:
        return entry.epoch == state.scalars.epoch

    def holding(self: Leader, state: State) -> None:
        me, engine, now = self._members.me, self._engine, self._clock.monotonic()
        with patch.object(Engine, "append", lambda _, data: held.update({me: (engine.term, now + 0.8, data)})):
            follow(self, state)
        term, due, data = held.get(me, (0, 0.0, b""))
        if term == engine.term and engine.is_leader and now >= due:
            del held[me]
            engine.append(data)

    with (
        _library_queue_enabled(),
        _counting(by_epoch),
        patch.object(Leader, "update_role", holding),
    ):
        yield


@contextlib.contextmanager
def the_clock_starts_at_propose() -> Off:
    """A leader's clock runs from when BeginEpoch was proposed, instead of from when it was applied.

    This is harmless in lockd, which appends BeginEpoch immediately. It matters only if other leaders' entries can come
    in between and take effect, so this mutant allows that too.
    """
    begin = LeaderTerm.begin
    proposed: dict[int, float] = {}

    def earlier(self: LeaderTerm, clock_ms: int, now: float) -> None:
        begin(self, clock_ms, proposed.get(self.term, now))
        self.max_step_s = float("inf")

    with _begin_epoch_is_delayed():
        follow = Leader.update_role

        def noting(self: Leader, state: State) -> None:
            follow(self, state)
            if self.active_term:
                proposed.setdefault(self.active_term.term, self._clock.monotonic())

        with patch.object(Leader, "update_role", noting), patch.object(LeaderTerm, "begin", earlier):
            yield


@contextlib.contextmanager
def an_empty_node_votes() -> Off:
    """A node that lost its store votes at once."""
    step = Joiner.step

    def at_once(self: Joiner, now: float, connected: set[int]) -> None:
        if not self._journal.joined:
            self._members.join_by_node_id(self._members.configured_nodes)
        step(self, now, connected)

    with patch.object(Joiner, "step", at_once):
        yield


MUTANTS: Mutants = {
    "2": (nothing_is_synced, 3),
    "3": (appends_are_not_filtered, 3),
    "4": (acknowledgements_of_any_term, 3),
    "5": (older_snapshots_are_installed, 3),
    "6": (a_message_without_position_commits, 3),
    "7": (the_log_is_cut_before_the_state_is_written, 3),
    "8": (a_snapshot_is_labelled_ahead, 3),
    "9": (messages_overtake_the_sync, 3),
    "10": (votes_are_counted_not_attributed, 5),
    "12": (queued_entries_go_to_the_next_leader, 3),
    "empty-node-votes": (an_empty_node_votes, 3),
    "stale-entry-moves-clock": (a_stale_entry_moves_the_clock, 3),
    "clock-starts-at-propose": (the_clock_starts_at_propose, 3),
    **RULES,
    **MISTAKES,
    **MODES,
    **RUNS,
    **STOPS,
    **WAITS,
    **CLIENT,
}

HARMLESS: Mutants = {"delayed-begin-epoch": (_begin_epoch_is_delayed, 3)}
"""A patch that other mutants build on, but that is harmless alone. Run it with --mutant."""
