"""Simulates random sequences of leaders over one log, to check that no lease ends early in real time.

The log behaves as Raft guarantees: the current leader appends entries, terms never decrease, and a new leader's log
starts with the surviving uncommitted entries of its predecessor. Everything else is adversarial. Deposed leaders keep
stamping batches. A later leader appends their batches and BeginEpoch entries late, in any order and more than once.
BeginEpoch entries also get lost, are proposed again, and are applied late.

The state machine and the leaders' clocks are the real ones. Real time is a float in milliseconds, and all monotonic
clocks run at its rate, because the client's safety margin covers clock drift.
"""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field

from lockd.machine.apply import apply, counts
from lockd.machine.commands import Batch, BeginEpoch, Command, Entry, KeepAlive, Renew
from lockd.machine.outcomes import Applied, EventKind, Granted, Kept, Opened, Renewed
from lockd.machine.state import State
from lockd.machine.tables import NodeLease
from lockd.raft.leader_term import LeaderTerm
from tests.machine.driver import FOREVER, LIFE, keep_alive, lock, open_session, renew

STEPS = 150
TTLS_MS = (5, 20, 50, 100, 200)
Apply = Callable[[State, Entry, int], Applied]


@dataclass
class Tally:
    early: int = 0
    """The leases that ended less than their TTL after the entry that granted or renewed them was stamped."""
    expired: int = 0
    renewed: int = 0
    epochs: int = 0
    stale: int = 0
    outran_ms: float = -math.inf
    """The largest amount by which the cluster clock advanced more than real time between two timestamps."""


@dataclass
class Leader:
    reign: LeaderTerm
    elected_at: float
    begins_at: float = math.inf
    """The time at which the leader applies its own BeginEpoch, which may have been committed a while earlier."""
    log: list[tuple[Entry, float]] = field(default_factory=list)
    """The entries that are appended but not committed, each with the time at which it was stamped."""

    @property
    def term(self) -> int:
        return self.reign.term


class Schedule:
    def __init__(
        self, seed: int, machine: Apply = apply, *, state: type[State] = State, base_at_proposal: bool = False
    ) -> None:
        self.random = random.Random(seed)
        self.machine, self.state, self.base_at_proposal = machine, state(), base_at_proposal
        self.state.put_node(NodeLease(1, LIFE, FOREVER))
        self.tally = Tally()
        self.now = 0.0
        self.leaders: list[Leader] = []
        self.late: list[tuple[Entry, float]] = []
        self.promised: dict[int, float] = {}
        """The earliest time at which each hold with its own lease may end."""
        self.sessions: dict[int, float] = {}
        """The earliest time at which each session may end."""
        self.least_lead_ms = math.inf

    def run(self) -> Tally:
        self.elect()
        for _ in range(STEPS):
            self.now += self.random.expovariate(1 / self.random.choice([0.3, 5, 40]))
            chance = self.random.random()
            if chance < 0.05:
                self.elect()
            elif chance < 0.35:
                self.close(self.leaders[-1])
            elif chance < 0.6:
                self.close(self.random.choice(self.leaders[-4:]))
            elif chance < 0.8:
                self.append_something_late()
            if self.random.random() < 0.4:
                self.commit()
        return self.tally

    # -- leaders

    def elect(self) -> None:
        """Elects a new leader. Some of the last leader's uncommitted entries survive, and the others arrive late or
        never.
        """
        if self.leaders:
            last = self.leaders[-1]
            survivors = self.random.randint(0, len(last.log))
            for entry, closed_at in last.log[:survivors]:
                self.apply(entry, last.term, closed_at)
            self.late += last.log[survivors:]
        term = self.leaders[-1].term + self.random.randint(1, 2) if self.leaders else 1
        self.leaders.append(Leader(LeaderTerm(term, max_step_s=math.inf), elected_at=self.now))

    def close(self, leader: Leader) -> None:
        """Lets a leader build an entry, which goes into its own log or, if it is deposed, towards the current leader.

        A BeginEpoch may get lost.
        """
        entry: Entry = BeginEpoch(epoch=leader.term, version=1)
        if self.now >= leader.begins_at and self.random.random() < 0.7:
            stamp_ms = leader.reign.read_clock(self.now / 1000)
            entry = Batch(epoch=leader.term, stamp_ms=stamp_ms, commands=self.commands())
        elif self.random.random() < 0.6:
            return
        leads = leader is self.leaders[-1]
        (leader.log if leads else self.late).append((entry, self.now))

    def commands(self) -> tuple[Command, ...]:
        chance, some = self.random.random, self.random.choice
        asked: list[Command] = [self.lock() for _ in range(self.random.randrange(4))]
        if self.promised and chance() < 0.3:
            asked.append(renew(some(list(self.promised)), some(TTLS_MS)))
        if chance() < 0.1:
            asked.append(open_session(some(TTLS_MS)))
        if self.sessions and chance() < 0.2:
            asked.append(keep_alive(some(list(self.sessions))))
        return tuple(asked)

    def lock(self) -> Command:
        some = self.random.choice
        name, wait_ms = f"lock {self.random.randrange(20)}", some([0, -1, 30])
        if self.sessions and self.random.random() < 0.3:
            return lock(name, session=some(list(self.sessions)[-3:]), wait_ms=wait_ms)
        return lock(name, ttl_ms=some(TTLS_MS), wait_ms=wait_ms)

    # -- the log

    def append_something_late(self) -> None:
        """Lets the current leader append a delayed entry in its own term. The same entry may be appended
        again later.
        """
        if self.late:
            index = max(0, len(self.late) - self.random.randint(1, 6))
            self.leaders[-1].log.append(self.late[index])
            if self.random.random() < 0.7:
                del self.late[index]

    def commit(self) -> None:
        leader = self.leaders[-1]
        some = self.random.choice([1, 3, 10])
        committed, leader.log = leader.log[:some], leader.log[some:]
        for entry, closed_at in committed:
            self.apply(entry, leader.term, closed_at)
            if leader.term == entry.epoch == self.state.scalars.epoch and not leader.reign.has_begun:
                self.begin(leader)

    def begin(self, leader: Leader) -> None:
        leader.begins_at = self.now + self.random.choice([0, 0, 1, 30])
        counted_from = leader.elected_at if self.base_at_proposal else leader.begins_at
        leader.reign.begin(self.state.scalars.clock_ms, counted_from / 1000)

    def apply(self, entry: Entry, append_term: int, closed_at: float) -> None:
        before = self.state.scalars
        if isinstance(entry, Batch) and not counts(self.state, entry, append_term):
            self.tally.stale += 1
        applied = self.machine(self.state, entry, append_term)
        self.tally.epochs += self.state.scalars.epoch != before.epoch
        if self.state.scalars.clock_ms != before.clock_ms:
            lead_ms = self.state.scalars.clock_ms - closed_at
            self.tally.outran_ms = max(self.tally.outran_ms, lead_ms - self.least_lead_ms)
            self.least_lead_ms = min(self.least_lead_ms, lead_ms)
        for event in applied.events:
            if event.kind is EventKind.EXPIRED:
                self.tally.expired += 1
                self.tally.early += self.now < self.end_of(event.token, event.session)
        if isinstance(entry, Batch):
            renewals = {command.call: command for command in entry.commands if isinstance(command, Renew | KeepAlive)}
            for answer in applied.answers:
                self.promise(answer.outcome, renewals.get(answer.call), closed_at)

    def end_of(self, token: int, session: int) -> float:
        """Returns the earliest time at which the hold may end."""
        return self.sessions[session] if session else self.promised.pop(token)

    def promise(self, outcome: object, renewal: Command | None, closed_at: float) -> None:
        """Records how long a lease must last, counting its remaining time from when the entry was stamped."""
        match outcome, renewal:
            case Granted(token, remaining_ms), _ if not self.state.holds[token].session:
                self.promised[token] = max(self.promised.get(token, 0), closed_at + remaining_ms)
            case Opened(session, remaining_ms), _:
                self.sessions[session] = max(self.sessions.get(session, 0), closed_at + remaining_ms)
            case Renewed(), Renew(token=token, ttl_ms=ttl_ms):
                self.tally.renewed += 1
                self.promised[token] = max(self.promised[token], closed_at + ttl_ms)
            case Kept(), KeepAlive(session=session):
                self.tally.renewed += 1
                ttl_ms = self.state.leases[session].ttl_ms
                self.sessions[session] = max(self.sessions[session], closed_at + ttl_ms)
