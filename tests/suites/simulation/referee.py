"""Checks what must hold at every moment of a simulation. Raises Violation if it does not."""

import hashlib
import math
from collections import Counter
from contextlib import ExitStack
from typing import TYPE_CHECKING, Protocol

from lockd.history import reading
from lockd.history.coverage import complete_since_ms
from lockd.history.records import FOREVER, ROWS, WAITS, Cursor, number_key
from lockd.history.view import HistoryView
from lockd.machine import commands as c
from lockd.machine.members import Configuration
from lockd.machine.outcomes import Applied, EventKind, Granted, Kept, Opened, Renewed
from lockd.machine.state import State
from lockd.machine.tables import VOTER
from lockd.persistence.memory import MemoryStore
from lockd.proto import log_pb2
from lockd.raft.journal import Journal, WriteBatch
from tests.suites.simulation.interventions import Interventions
from tests.suites.simulation.queues import Queues
from tests.suites.simulation.quotas import Quotas
from tests.suites.simulation.reference import Reference
from tests.suites.simulation.stops import Stops
from tests.suites.simulation.taint import Taint
from tests.suites.simulation.world import World

if TYPE_CHECKING:
    from tests.suites.simulation.node import SimNode

RHO = 0.01
"""The maximum relative drift of a clock from real time."""


class Violation(AssertionError):
    pass


class Belief(Protocol):
    """What a client believes that it holds. The referee changes `token` when the cluster converts the hold."""

    client: str
    token: int

    @property
    def cells(self) -> dict[str, bool]:
        """The cells that the hold covers (see `cells.py`), and for each whether the client uses it exclusively."""

    @property
    def is_permanent(self) -> bool:
        """Whether the hold has neither a TTL nor a session."""

    def stands(self) -> bool:
        """Returns whether the client still relies on the hold, judging by its own clock."""


class Referee:
    """Sees what every replica applies and what every client is told, and checks it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.nodes: dict[int, SimNode] = {}
        self.founders: frozenset[int] = frozenset()
        self.rosters: list[tuple[int, Configuration]] = []
        """Every configuration of members with the index of its entry, oldest first."""
        self.last_index = 0
        self.last_token = 0
        self.counts: Counter[str] = Counter()
        self._entries: dict[int, bytes] = {}
        self._granted_at: dict[int, tuple[int, float]] = {}
        """For each fencing token, the index of its entry and the time when that was first applied."""
        self._ended: dict[int, tuple[EventKind, float, int]] = {}
        self._bounds: dict[tuple[str, int], float] = {}
        self._stamped_at: dict[tuple[int, int], float] = {}
        self._beliefs: dict[int, list[Belief]] = {}
        self._kept: dict[int, str] = {}
        self._lost: set[int] = set()
        """The holds that their clients have released as lost. These expire before their leases have ended."""
        self._unconfirmed: dict[int, int] = {}
        """For each release that nobody waits for, the number of epochs before it."""
        self._queues, self._quotas = Queues(), Quotas()
        self.stops = Stops(world)
        self._interventions = Interventions()
        self.reference: Reference | None = None
        """The model that checks the queues instead of `_queues`, if the seed uses slots, trees or stops."""
        self.has_plain_locks = True
        """Whether the seed uses neither slots nor trees, which `_queues` does not understand."""
        self.taint = Taint(self.counts)

    # -- what replicas apply

    def applied(self, node: int, index: int, term: int, entry: c.Entry, applied: Applied, state: State) -> None:
        """Checks that every node has the same entry, answers and state at this index, also after restarts."""
        rows: list[object] = [state.scalars, len(state.holds), len(state.waiters)]
        if index % 16 == 0:
            rows = [row for row in state.all_records() if row.table != "registry"]
        digest = hashlib.sha256(repr((term, entry, applied, rows)).encode()).digest()
        if self._entries.setdefault(index, digest) != digest:
            raise Violation(f"node {node} applied index {index} otherwise than it was applied before: {applied}")
        if index > self.last_index:
            self.last_index = index
            if state.scalars.member_changes:
                self._note_members(index, Configuration.of(state, self.founders))
            self._first_applied(index, entry, applied, state)
            if self.reference and (problem := self.reference.problem(term, entry, applied, state)):
                raise Violation(f"entry {index}: {problem}")

    def _note_members(self, index: int, roster: Configuration) -> None:
        if roster != self.roster:
            self.rosters.append((index, roster))

    @property
    def roster(self) -> Configuration:
        """The current configuration of members."""
        return self.rosters[-1][1] if self.rosters else Configuration({node: node for node in self.founders})

    def _first_applied(self, index: int, entry: c.Entry, applied: Applied, state: State) -> None:
        if isinstance(entry, c.BeginEpoch):
            self.counts["epochs"] += 1
            return
        for command in entry.commands:
            if isinstance(command, c.ChangeMember) and command.part == VOTER and not command.refused:
                self._check_voter(command.node, index)
        if self.rosters and index == self.rosters[-1][0] + 1:
            self._check_quorum("the first batch of new members was applied", index, self._world.now)
        stamped_at = self._stamped_at.get((entry.epoch, entry.stamp_ms), 0.0)
        self._note_leases(stamped_at, entry, applied, state)
        if problem := self._interventions.problem(applied, state):
            raise Violation(f"entry {index}: {problem}")
        for event in applied.events:
            self.counts[event.kind.value] += 1
            if event.kind is EventKind.GRANTED:
                if event.token <= self.last_token:
                    raise Violation(f"token {event.token} was granted after token {self.last_token}")
                self.last_token = event.token
                self._granted_at[event.token] = index, self._world.now
            elif event.token and event.kind is not EventKind.ASKED:
                if event.reason == "converted":
                    self._carry_over(event.token, event.replaced_by)
                self._ended[event.token] = event.kind, self._world.now, event.session
                self._check_end(event.token)
                epochs = self.counts["epochs"]
                self.counts["releases across a failover"] += self._unconfirmed.pop(event.token, epochs) < epochs
        self.counts["entries out of steps"] += state.scalars.has_backlog
        self.counts["passing waiters"] += sum(bool(waiter.passes) for waiter in state.waiters.values())
        if self.reference or not self.has_plain_locks:
            return
        if problem := self._queues.problem(applied, state) or self._quotas.problem(applied, state):
            raise Violation(f"entry {index}: {problem}")

    def _carry_over(self, old: int, new: int) -> None:
        """Moves the lease of a converted hold and its client's belief to the new token."""
        self._bounds["token", new] = self._bounds.get(("token", old), 0.0)
        if old in self._kept:
            self._kept[new] = self._kept.pop(old)
        for belief in self._beliefs.pop(old, ()):
            belief.token = new
            self._beliefs.setdefault(new, []).append(belief)

    def _check_voter(self, node: int, index: int) -> None:
        """Checks that a new voter has every entry that the leader had applied when it appended the promotion."""
        if not _is_on_disk(self.nodes[node], index - 1, self._world.now - 0.1):
            raise Violation(f"node {node} votes from entry {index} on, and lacks the one before")

    def appended(self, in_flight: int) -> None:
        """Counts a leader's new entry, given the number of its uncommitted entries including that one."""
        self.counts["entries"] += 1
        self.counts["entries with 2+ in flight"] += in_flight >= 2
        self.counts["entries with 4+ in flight"] += in_flight >= 4

    def stamped(self, epoch: int, stamp_ms: int) -> None:
        """Notes when a leader read its clock. What it grants with this timestamp has to last from now on."""
        self._stamped_at.setdefault((epoch, stamp_ms), self._world.now)

    def _note_leases(self, since: float, entry: c.Batch, applied: Applied, state: State) -> None:
        asked = {command.call: command for command in entry.commands}
        for answer in applied.answers:
            match asked.get(answer.call), answer.outcome:
                case c.Renew(token=token, ttl_ms=ttl_ms), Renewed(lease_remaining_ms=left_ms):
                    self._bound(("token", token), since, max(ttl_ms, left_ms) / 1000)
                case _, Granted(token=token, lease_remaining_ms=left_ms) if self._has_own_lease(token, state):
                    self._bound(("token", token), since, left_ms / 1000)
                case c.KeepAlive(session=session), Kept(lease_remaining_ms=ttl_ms):
                    self._bound(("session", session), since, ttl_ms / 1000)
                case c.OpenSession(), Opened(session=session, lease_remaining_ms=ttl_ms):
                    self._bound(("session", session), since, ttl_ms / 1000)
        for command in entry.commands:
            if isinstance(command, c.Release) and command.lost:
                self._lost.add(command.token)
            elif isinstance(command, c.CloseSession):
                self._bounds.pop(("session", command.session), None)
        converted = {event.replaced_by for event in applied.events if event.reason == "converted"}
        for event in [event for event in applied.events if event.token not in converted]:
            if event.kind is EventKind.GRANTED and self._has_own_lease(event.token, state):
                lease = state.leases[state.holds[event.token].lease]
                self._bound(("token", event.token), since, lease.ttl_ms / 1000)

    @staticmethod
    def _has_own_lease(token: int, state: State) -> bool:
        hold = state.holds.get(token)
        return hold is not None and bool(hold.lease) and not hold.session

    def _check_end(self, token: int) -> None:
        """Checks that no lease ends early, and that no hold ends while its client believes in it.

        An operator may end it all the same, but only once the time to stop is over.
        """
        what, ended, session = self._ended[token]
        bounds = [self._bounds.get(key, 0.0) for key in (("token", token), ("session", session)) if key[1]]
        early_s = max(bounds) - ended
        if what is EventKind.EXPIRED and early_s > 1e-6 and token not in self._lost:
            raise Violation(f"the lease of token {token} ended {early_s * 1000:.1f} ms early")
        believing = [belief.client for belief in self._beliefs.get(token, ()) if belief.stands()]
        if not believing:
            return
        if not self.stops.may_end(token, session, ended):
            raise Violation(f"token {token} was {what.value} while {believing} believed to hold it")
        self.counts["holders that worked on"] += 1
        self.stops.overruns[token] += self._beliefs.pop(token)

    # -- what clients are told

    def granted(self, belief: Belief, sent: float | None = None, told_s: float = 0.0) -> None:
        """Records that a client was granted locks. For a lock with its own TTL, `sent` is the request's real time."""
        self._beliefs.setdefault(belief.token, []).append(belief)
        if sent is not None:
            self.renewed(belief, sent, told_s)
        elif belief.is_permanent and belief.token not in self.stops.wanted:
            self._kept[belief.token] = belief.client
        if belief.token in self._ended and belief.stands():
            self._check_end(belief.token)
        self.check_beliefs()

    def relies_on(self, belief: Belief, session: int, until: float) -> None:
        """Checks that the cluster has promised a lease up to the real time until which its client relies on it."""
        promised = self._bounds.get(("session", session) if session else ("token", belief.token), 0.0)
        if until > promised and session not in self.stops.closed:
            late_ms = 1000 * (until - promised)
            raise Violation(f"{belief.client} relies on token {belief.token} for {late_ms:.1f} ms beyond its lease")

    def renewed(self, belief: Belief, sent: float, told_s: float) -> None:
        self._bound(("token", belief.token), sent, told_s)
        if belief.token in self._ended:
            self._check_end(belief.token)
        self.check_beliefs()

    def session_kept(self, session: int, sent: float, told_s: float) -> None:
        self._bound(("session", session), sent, told_s)
        for token in [token for token, (_, _, of) in self._ended.items() if of == session]:
            self._check_end(token)
        self.check_beliefs()

    def session_given_up(self, session: int) -> None:
        """The client is about to close this session."""
        self._bounds.pop(("session", session), None)

    def _bound(self, key: tuple[str, int], sent: float, told_s: float) -> None:
        self._bounds[key] = max(self._bounds.get(key, 0.0), sent + told_s / (1 + RHO))

    def given_up(self, belief: Belief) -> None:
        """Records that a client no longer believes in a hold, because it was lost or is about to be released."""
        if belief in (overruns := self.stops.overruns.get(belief.token, [])):
            overruns.remove(belief)
        beliefs = self._beliefs.get(belief.token, [])
        if belief in beliefs:
            beliefs.remove(belief)
        if not beliefs:
            self._kept.pop(belief.token, None)

    def release_sent(self, token: int) -> None:
        """Records a release that its caller does not wait for, to count those that outlast their leader."""
        self.counts["releases without waiting"] += 1
        self._unconfirmed[token] = self.counts["epochs"]

    def died(self, client: str) -> None:
        """The client died, and believes nothing any more."""
        for beliefs in (*self._beliefs.values(), *self.stops.overruns.values()):
            beliefs[:] = [belief for belief in beliefs if belief.client != client]

    def broken(self, token: int) -> None:
        """An operator is about to break a hold that a dead client left behind."""
        self._kept.pop(token, None)

    def stop_wanted(self, token: int, within_s: float) -> None:
        """Records that an operator is about to give a holder this long to stop."""
        self._kept.pop(token, None)
        self.stops.want(token, within_s)

    def stop_reported(self, token: int, *, is_confirmed: bool, may_run_s: float) -> None:
        """Checks what an operator was told about a holder, now and when its work must have ended."""
        self.counts["stops confirmed" if is_confirmed else "stops unconfirmed"] += 1
        self.stops.reported(token, is_confirmed=is_confirmed, may_run_s=may_run_s)
        self.check_beliefs()
        if may_run_s < math.inf:
            self._world.later(may_run_s, self.check_beliefs)

    def released(self, belief: Belief, held: bool) -> None:
        """A release was answered. Checks that a hold without a TTL was still there."""
        if not held and belief.is_permanent and belief.token not in self.stops.wanted:
            raise Violation(f"token {belief.token} was granted without a lease and is gone unreleased")

    def read(self, belief: Belief, tokens: list[int], *, is_exclusive: bool) -> None:
        """Checks a read that began and ended while the client held the lock: it must show the client's token."""
        if belief.token not in tokens or (is_exclusive and len(set(tokens)) > 1):
            raise Violation(f"a read shows {tokens} while token {belief.token} is held")

    def check_beliefs(self) -> None:
        """Checks that no two clients believe that they hold one lock, unless both share it."""
        holders: dict[str, dict[int, bool]] = {}
        for belief in [belief for beliefs in self._beliefs.values() for belief in beliefs if belief.stands()]:
            for name, is_exclusive in belief.cells.items():
                holding = holders.setdefault(name, {})
                holding[belief.token] = holding.get(belief.token, False) or is_exclusive
        for name, holding in holders.items():
            if len(holding) > 1 and any(holding.values()):
                raise Violation(f"{name} is held by tokens {sorted(holding)} at once")
        if problem := self.stops.problem():
            raise Violation(problem)

    def acknowledged(self, token: int, node: SimNode) -> None:
        """Checks a grant that is about to leave a node: it must be on the disks of a majority."""
        if node.is_foreign:
            raise Violation(f"node {node.id} granted token {token} from the data directory of another cluster")
        self._check_quorum(f"token {token} was acknowledged", *self._granted_at[token])

    def _check_quorum(self, what: str, index: int, applied_at: float) -> None:
        having = {each.id for each in self.nodes.values() if _is_on_disk(each, index, applied_at)}
        at_first = Configuration({node: node for node in self.founders})
        before = [roster for at, roster in [(0, at_first), *self.rosters] if at < index][-1]
        counted = [before, *(roster for at, roster in self.rosters if at >= index)]
        if not any(2 * len(having & roster.voters.keys()) > len(roster.voters) for roster in counted):
            raise Violation(f"{what} while entry {index} is on the disks of {having} only")

    # -- the end

    def check_settled(self, dead: set[str]) -> None:
        """Checks that the recovered nodes all have the same state, and that it contains every grant still held."""
        idle = [
            node.id
            for node in self.nodes.values()
            if not node.replica.journal.joined or not node.replica.reaches_leader
        ]
        if idle:
            raise Violation(f"nodes {idle} have not joined, or reach no leader")
        states = {node.id: list(node.replica.state.all_records()) for node in self.nodes.values()}
        applied = {node.id: node.replica.journal.applied for node in self.nodes.values()}
        if len(set(applied.values())) > 1:
            raise Violation(f"the nodes have applied up to {applied}")
        first, *others = states.values()
        if any(other != first for other in others):
            raise Violation(f"the states differ at index {applied}")
        self._check_histories()
        for node in self.nodes.values():
            problems = list(node.replica.state.invariants())
            if problems:
                raise Violation(f"node {node.id}: {problems}")
            if reported := node.replica.monitor.problems:
                raise Violation(f"node {node.id} still reports {reported}")
            for token, client in self._kept.items():
                if token not in node.replica.state.holds:
                    raise Violation(f"{client}: token {token} was granted for good and is gone")
            if left := len(node.replica.calls):
                raise Violation(f"node {node.id} still has {left} calls, and no client is left")
            leaked = [hold.token for hold in node.replica.state.holds.values() if hold.owner not in dead]
            if leaked:
                raise Violation(f"tokens {leaked} are held, and none of their clients knows")
            if waiting := node.replica.state.waiters:
                raise Violation(f"waiters are left behind: {list(waiting)}")

    def _check_histories(self) -> None:
        """Checks that all nodes have the same history, as far back as each of them says that it is complete."""
        with ExitStack() as stack:
            views = {id: stack.enter_context(HistoryView(node.replica.history)) for id, node in self.nodes.items()}
            since_ms = max(map(complete_since_ms, views.values()))
            (first, rows), *others = [(id, _history(view, since_ms)) for id, view in views.items()]
        self.counts["short histories"] += since_ms > 0
        self.counts["rows of the history"] += len(rows)
        for id, other in others:
            if other != rows:
                key = min(key for key, _ in rows.items() ^ other.items())
                raise Violation(f"the histories of nodes {first} and {id} differ in {key!r}")


def _history(view: HistoryView, since_ms: int) -> dict[bytes, bytes]:
    """Returns the rows that ended after this time, and their waits, after checking that pruning can find every row."""
    listed = [row.revision for row in reading.notable(view, 0, FOREVER) if row and row.revision]
    listed += [brief.revision for block in reading.blocks(view, 0, FOREVER, ("",)) for brief in block.briefs()]
    if sorted(listed) != sorted({Cursor.of_key(key).revision for key, _ in view.scan(ROWS)}):
        raise Violation("a node's history has different rows by name than by time")
    found: dict[bytes, bytes] = {}
    for key, data in view.scan(ROWS):
        row = log_pb2.Past.FromString(data)
        if row.ended_ms > since_ms:
            found[key] = data
        if row.since_ms > since_ms:
            found[number_key(WAITS, row.token)] = view.get(number_key(WAITS, row.token)) or b""
    return found


def _is_on_disk(node: SimNode, index: int, since: float) -> bool:
    """Returns whether the node's disk has the entry.

    A lost disk counts if the leader still accepted messages from the node's previous process after that moment. It does
    not count at the moment itself, when a stalled acknowledgement arrives just behind the new process's first frame.
    """
    disk = node.disk
    just_lost = disk.just_lost if disk.forgotten_at > since else {}
    disks = ({} if node.is_foreign else disk.records, disk.before_loss, just_lost, node.spare_disk)
    return any(_holds(records, index) for records in disks if records)


def _holds(records: dict[bytes, bytes], index: int) -> bool:
    journal = Journal(MemoryStore(records), WriteBatch())
    return len(journal) > 0 and (index <= journal.first or journal.contains(index))
