"""Runs a plain PySyncObj node and lockd's engine on the same schedule, so that tests can compare them.

Both use numeric node IDs and PySyncObj's message format.
"""

import asyncio
import random
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pysyncobj.pickle
import pysyncobj.syncobj as library
from pysyncobj import SyncObj, SyncObjConf, replicated
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from lockd.persistence.memory import MemoryStore
from lockd.raft.engine.adapter import Engine
from lockd.raft.engine.library import LibraryMessage, from_library, to_library
from lockd.raft.engine.messages import AppendEntries, Message, SnapshotHeartbeat
from lockd.raft.journal import Journal, LogEntry, WriteBatch
from lockd.raft.settings import Timing

PEERS = (2, 3)


class ManualClock:
    """A clock that advances only when a test moves it."""

    def __init__(self) -> None:
        self.now = 100.0

    def monotonic(self) -> float:
        return self.now

    def go(self, seconds: float) -> None:
        self.now += seconds


# -- messages, as PySyncObj writes them


def entry(index: int, term: int, data: bytes = b"x") -> LogEntry:
    """Returns a regular entry that plain PySyncObj can apply too, as a call of its method number 0."""
    return b"\x00" + pysyncobj.pickle.dumps((0, (data,))), index, term


def entries(first: int, last: int, term: int) -> list[LogEntry]:
    return [entry(index, term, b"%d.%d" % (index, term)) for index in range(first, last + 1)]


def append(term: int, prev: int, prev_term: int, new: list[LogEntry], commit: int = 1) -> LibraryMessage:
    return {
        "type": "append_entries",
        "term": term,
        "commit_index": commit,
        "entries": new,
        "prevLogIdx": prev,
        "prevLogTerm": prev_term,
    }


def snapshot_chunk(term: int, commit: int, chunk: object) -> LibraryMessage:
    return {"type": "append_entries", "term": term, "commit_index": commit, "serialized": chunk}


def acknowledgement(index: int) -> LibraryMessage:
    return {"type": "next_node_idx", "next_node_idx": index + 1, "reset": False, "success": True}


def vote(term: int) -> LibraryMessage:
    return {"type": "response_vote", "term": term}


# -- the plain library


class _PlainTransport(Transport):  # type: ignore[misc]  # pysyncobj has no types
    def __init__(self) -> None:
        super().__init__(None, None, [])
        self.sent: list[tuple[int, LibraryMessage]] = []

    def send(self, node: Node, message: LibraryMessage) -> bool:
        self.sent.append((node.id, message))
        return True


running: list[Plain] = []
"""The plain nodes that have open files. conftest.py destroys them after each test."""


class Plain(SyncObj):  # type: ignore[misc]  # pysyncobj has no types
    """An unmodified PySyncObj node whose transport only records what is sent."""

    def __init__(self, me: int = 1, others: tuple[int, ...] = PEERS, *, journal: Any = None, **conf: Any) -> None:
        settings = {"autoTick": False, "appendEntriesUseBatch": False, "useFork": False, **conf}
        running.append(self)
        self.mail = _PlainTransport()
        self.applied: list[tuple[int, bytes]] = []
        make = library.createJournal
        if journal is not None:
            library.createJournal = lambda file: journal
        try:
            super().__init__(Node(me), [Node(o) for o in others], SyncObjConf(**settings), nodeClass=Node,
                             transport=self.mail)  # fmt: skip
        finally:
            library.createJournal = make
        self._SyncObj__properies.add("_SyncObj__properies")  # PySyncObj dumps every attribute that is not listed here
        for other in others:
            self.mail._onNodeConnected(Node(other))

    @replicated
    def command(self, data: bytes) -> bytes:
        self.applied.append((self.raftLastApplied + 1, data))
        return data

    def private(self, name: str) -> Any:
        return getattr(self, f"_SyncObj__{name}")

    def receives(self, peer: int, message: LibraryMessage) -> None:
        self.mail._onMessageReceived(Node(peer), message)

    def ticks(self, clock: ManualClock, times: int = 1) -> None:
        for _ in range(times):
            clock.go(0.001)
            self.doTick(0.0)

    def wins(self, clock: ManualClock, *voters: int) -> None:
        clock.go(5.0)
        self.doTick(0.0)
        for voter in voters:
            self.receives(voter, vote(self.raftCurrentTerm))

    def sends(self) -> list[tuple[int, LibraryMessage]]:
        sent, self.mail.sent = self.mail.sent, []
        return sent

    @property
    def log(self) -> list[tuple[int, int]]:
        return [(index, term) for _, index, term in self.private("raftLog")[:]]

    @property
    def end(self) -> int:
        return self.log[-1][0]

    def acknowledged(self) -> int:
        """The last index that this node acknowledged to a leader."""
        return _last_acknowledged(message for _, message in self.sends())


# -- ours


def skip_pre_vote(engine: Engine) -> None:
    """Lets an engine campaign as soon as its election timeout has passed, as PySyncObj does."""
    engine._pre_vote.is_won = lambda _: engine._raft.election_deadline < engine._clock.monotonic()  # type: ignore[method-assign, assignment]


class Ours:
    """Runs lockd's engine over an in-memory store. Nothing is stored until writes() is called."""

    def __init__(
        self,
        clock: ManualClock,
        me: int = 1,
        others: tuple[int, ...] = PEERS,
        *,
        records: Mapping[bytes, bytes] | None = None,
        joined: bool = True,
        fails_at: int = 0,
        timing: Timing | None = None,
        uses_pre_vote: bool = False,
    ) -> None:
        self.store = MemoryStore(records)
        self.batch = WriteBatch()
        self.journal = Journal(self.store, self.batch)
        self.applied: list[tuple[int, int, bytes]] = []
        self._clock, self._fails_at = clock, fails_at
        if joined and not self.journal.joined:
            self.journal.set_joined()
        self.engine = Engine(
            me,
            others,
            self.journal,
            clock=clock,
            rng=random.Random(1),
            timing=timing or Timing(),
            apply=self._apply,
        )
        if not uses_pre_vote:
            skip_pre_vote(self.engine)
        for other in others:
            self.engine.link_up(other)

    def _apply(self, index: int, term: int, data: bytes) -> None:
        if index == self._fails_at:
            raise ZeroDivisionError(f"entry {index}")
        self.applied.append((index, term, data))

    def receives(self, peer: int, message: LibraryMessage, *, term: int | None = None) -> None:
        """Delivers a message. The sender's `term` defaults to the message's term, or else to this node's."""
        self.engine.deliver(peer, message.get("term", self.engine.term) if term is None else term, _typed(message))

    def ticks(self, times: int = 1) -> None:
        for _ in range(times):
            self._clock.go(0.001)
            self.engine.tick()
            self.engine.apply()

    def wins(self, *voters: int) -> None:
        self._clock.go(5.0)
        self.engine.tick()
        for voter in voters:
            self.receives(voter, vote(self.engine.term))

    def sends(self) -> list[tuple[int, LibraryMessage]]:
        sent, self.engine.outbox = self.engine.outbox, []
        return [(peer, to_library(message, term)) for peer, term, message in sent]

    def writes(self) -> None:
        self.journal.note_state(is_stored=True)
        asyncio.run(self.store.write(self.batch.take()))

    def records(self) -> dict[bytes, bytes]:
        return dict(self.store.scan(b""))

    @property
    def commit(self) -> int:
        return self.journal.getRaftCommitIndex()

    @property
    def log(self) -> list[tuple[int, int]]:
        return [(index, term) for _, index, term in self.journal]

    @property
    def end(self) -> int:
        return self.journal.last

    def acknowledged(self) -> int:
        return _last_acknowledged(message for _, message in self.sends())


def _typed(message: LibraryMessage) -> Message:
    if "prevLogIdx" in message:
        return AppendEntries(message["prevLogIdx"], message["prevLogTerm"], message["entries"], message["commit_index"])
    if message["type"] == "append_entries":
        return SnapshotHeartbeat(message["commit_index"])
    typed = from_library(message)
    assert typed is not None, message
    return typed


def _last_acknowledged(messages: Iterator[LibraryMessage]) -> int:
    """Returns the last index that these messages acknowledge, or 0 if none does."""
    told = [m["next_node_idx"] - 1 for m in messages if m["type"] == "next_node_idx" and m["success"]]
    return told[-1] if told else 0


def refuse_call(name: str) -> Callable[..., Any]:
    """Fails the test if it is ever called."""

    def called(*args: object, **kwargs: object) -> Any:
        raise AssertionError(f"{name} was called")

    return called
