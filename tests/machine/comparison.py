"""Runs the state machine and a naive model side by side, and checks that their answers and their state agree.

Commands are generated from the current state so that they interact: `pick` chooses among a few values of each kind.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from lockd.machine import apply as machine
from lockd.machine import before_v7, dedup, expiry, overdue, queries, quotas, runs, transaction
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from lockd.machine.blocking import is_wanted
from lockd.machine.gates import is_due
from lockd.machine.state import State
from tests.machine.driver import EXCLUSIVE, FOREVER, SHARED, client_key, free_key, whole
from tests.machine.expiry import more_is_due
from tests.machine.model import Model
from tests.machine.model_state import Limits

LIMITS = Limits(
    leases=2,
    names=4,
    waiters=1,
    removals=1,
    records=3,
    holders_shown=2,
    names_per_page=3,
    mark_ranges=2,
    quotas=3,
    runs=1,
    taken=2,
    cleared=3,
    swept=2,
    searched=2,
)
KEEP_MS, GRACE_MS = Model.record_keep_ms, Model.wait_grace_ms

# Related values are grouped, and common ones repeated, because every choice that Hypothesis makes takes time.
X, S = EXCLUSIVE, SHARED
WANTS = [
    tuple(c.Want(name, mode) for name, mode in wants)
    for wants in (
        [("a", X)],
        [("a", X)],
        [("a", S)],
        [("a", S)],
        [("b", X)],
        [("b", S)],
        [("é", X)],
        [("a", X), ("b", X)],
        [("b", X), ("a", S)],
        [("a", S), ("a/b", X), ("b", S)],
    )
]
XT, ST, N = c.Mode.EXCLUSIVE_TREE, c.Mode.SHARED_TREE, c.Mode.SLOTS
TREE_WANTS = [
    tuple(c.Want(name, mode) for name, mode in wants)
    for wants in (
        [("a/", XT)],
        [("a/", ST)],
        [("a/", XT), ("b", X)],
        [("a/c/", XT)],
        [("a/c/", ST), ("a/b", X)],
        [("a/", X)],
        [("a/b", X)],
        [("a/b", S)],
        [("a/c/1", X)],
        [("a/c/1", S)],
        [("a/d", X)],
        [("é", X)],
    )
]
SLOT_WANTS = [
    tuple(c.Want(name, mode) for name, mode in wants)
    for wants in (
        *[[("g", N)]] * 5,
        [("a/g", N)],
        [("a/g", N), ("g", N)],
        [("g", N), ("é", X)],
        [("é", X)],
        [("g", X)],
        [("g", S)],
    )
]
MENUS = [WANTS, WANTS, TREE_WANTS, SLOT_WANTS, WANTS + TREE_WANTS + SLOT_WANTS]
"""Each run takes its requests from one menu, so that they meet often."""
SLOTS = [(1, 2), (1, 3), (1, 3), (1, 4), (2, 3), (2, 4), (3, 4), (1, 0), (2, 0)]
"""Each pair is (take, limit)."""
WAITS = [(-1, 0), (-1, 0), (-1, 5), (0, 0), (0, 9), (5, 0), (1_000, 0), (GRACE_MS, 0)]
"""Each pair is (wait_ms, lock_delay_ms)."""
TTLS_MS = [0, 0, 5, 10, 1_000, KEEP_MS + 5]
WORDS = [
    {},
    {"owner": "ann", "reason": "nightly"},
    {"owner": "bob", "metadata": (("k", "v"), ("k", "w"))},
    {"by_name": True},
    {"in_use": True, "global_agent": True},
    {"global_agent": True},
]
AGENTS = ["", "t1", "t1", "t2", "t3"]
JUMPS_MS = [0] * 10 + [1, 5, 6, -3, 20, 21, 1_000, 1_001, GRACE_MS, GRACE_MS + 1, KEEP_MS + 1]
ANSWERED = [
    c.Answered(below, ranges)
    for below in (0, 2, 5)
    for ranges in ((), ((3, 3),), ((6, 8),), ((5, 5), (8, 8), (10, 10)))
]
OFTEN = ["lock"] * 6 + ["retry"] * 3 + ["reenter", "unlock", "unlock", "cancel", "withdraw"]
KINDS = [*OFTEN, "open", "open", "keep", "close", "renew", "node", "registry", "credential", "read"]
QUOTAS = ["", "", "quota", "quota"]
"""Only half of the runs use quotas, because quotas prevent many other things from happening."""
REPLACING = ["convert", "convert", "take_over", "repeat", "ask", "size", "read"]
"""Every run has these commands too, except for half of those with plain locks."""
CROWD = ["lock", "lock", "lock", "lock", "retry", "unlock"]


@contextmanager
def small_bounds() -> Iterator[None]:
    """Replaces the state machine's constants with the small values of LIMITS."""
    with ExitStack() as patches:
        for module, name, value in PATCHED:
            patches.enter_context(patch.object(module, name, value))
        yield


PATCHED = [
    (transaction, "REMOVALS_PER_ENTRY", LIMITS.removals),
    (transaction, "NAMES_PER_ENTRY", LIMITS.names),
    (before_v7, "WAITERS_PER_ENTRY", LIMITS.waiters),
    (transaction, "HOLDERS_REPORTED_MAX", LIMITS.holders_shown),
    (transaction, "TAKEN_TOKENS_MAX", LIMITS.taken),
    (expiry, "LEASES_PER_ENTRY", LIMITS.leases),
    (expiry, "WAITERS_PER_ENTRY", LIMITS.waiters),
    (expiry, "RECORDS_PER_ENTRY", LIMITS.records),
    (expiry, "RUNS_PER_ENTRY", LIMITS.runs),
    (expiry, "CLEARED_PER_ENTRY", LIMITS.cleared),
    (overdue, "SWEPT_PER_ENTRY", LIMITS.swept),
    (overdue, "LOCKS_PER_SEARCH", LIMITS.searched),
    (runs, "RUNS_PER_ENTRY", LIMITS.runs),
    (queries, "HOLDERS_REPORTED_MAX", LIMITS.holders_shown),
    (queries, "NAMES_PER_PAGE", LIMITS.names_per_page),
    (dedup, "MARK_RANGES_MAX", LIMITS.mark_ranges),
    (quotas, "QUOTAS_MAX", LIMITS.quotas),
]

Pick = Callable[[Sequence[Any]], Any]
"""This function chooses one value from a non-empty sequence."""


class Comparison:
    def __init__(self, pick: Pick) -> None:
        self.pick = pick
        self.state, self.model = State(), Model(LIMITS)
        self.stored: dict[tuple[str, object], t.Value] = {("scalars", None): self.state.scalars}
        self.lives = {1: 1, 2: 1}
        self.calls = 0
        self.locks: dict[c.Key, c.Acquire] = {}
        """The latest attempt at each lock request."""
        self.attempts: list[tuple[c.Key, c.CallId]] = []
        """Every attempt at a lock request so far."""
        self.seen: set[str] = set()
        """The outcomes that have occurred so far."""
        self.replacements: list[c.Convert | c.TakeOver | c.SetSize] = []
        self.restored: State | None = None
        """A replica that loaded the state at the last check. It must behave like the one that kept running."""
        self.version, self.steps = pick([(1, 1), (7, 1), (7, 1), (7, 3), (7, 1_000), (7, 1_000)])
        self.menu = pick(MENUS)
        replacing = pick([[], REPLACING]) if self.menu is WANTS else REPLACING
        self.kinds = [*KINDS, *replacing, *filter(None, pick([QUOTAS[:2], QUOTAS]))]
        self.crowd_kinds = [*CROWD * 2, *replacing[1::4]]

    # -- entries

    def apply(self, entry: c.Entry, append_term: int) -> o.Applied:
        with patch.object(transaction, "STEPS_PER_ENTRY", self.steps):
            applied = machine.apply(self.state, entry, append_term)
            if self.restored:
                assert machine.apply(self.restored, entry, append_term) == applied
                assert (self.restored.scalars, self.restored.waiters) == (self.state.scalars, self.state.waiters)
        expected = self.model.apply(entry, append_term, applied.answers if self.state.scalars.has_backlog else None)
        assert list(map(without_cycle, applied.answers)) == list(map(without_cycle, expected.answers))
        assert applied.events == expected.events
        assert applied.notices == expected.notices
        self.look_at_cycles(applied.answers)
        for table, key, value in self.state.take_changes():
            if value is None:
                self.stored.pop((table, key), None)
            else:
                self.stored[table, key] = value
        for answer in applied.answers:
            outcome = answer.outcome
            self.seen.add(outcome.name if isinstance(outcome, o.Refusal) else type(outcome).__name__)
        return applied

    def look_at_cycles(self, answers: tuple[o.Answer, ...]) -> None:
        """Checks that the model knows each link of a reported deadlock, and that the last link leads
        back to the first.
        """
        for answer in answers:
            key = answer.key
            if key is None or not isinstance(answer.outcome, o.Deadlock):
                continue
            links = answer.outcome.cycle
            edges = {(link, agent.session, agent.name) for link, agent in self.model.edges[key] if agent}
            for link, following in zip(links, (*links[1:], links[0]), strict=True):
                assert edges & {(link, following.session, following.agent), (link, 0, following.agent)}
            if key in self.model.records:
                self.model.records[key] = replace(self.model.records[key], cycle=links)

    def batch(self, jump_ms: int, commands: list[c.Command]) -> o.Applied:
        epoch, stamp_ms = self.model.scalars.epoch, max(0, self.model.now + jump_ms)
        return self.apply(c.Batch(epoch=epoch, stamp_ms=stamp_ms, commands=tuple(commands), wall_ms=self.calls), epoch)

    def begin(self) -> None:
        """Starts with two nodes and a long session that holds two locks, so that queues form from the start."""
        self.apply(c.BeginEpoch(epoch=1, version=self.version), 1)
        long = c.OpenSession(call=self.call(1), request=c.Request(free_key(b"long"), b"open", 0), ttl_ms=10**9)
        self.batch(0, [*self.renewals(), long, self.first_lock("a", "t1"), self.first_lock("b", "t2")])

    def first_lock(self, name: str, agent: str) -> c.Acquire:
        key, wants = free_key(name.encode()), (c.Want(name, X),)
        request = c.Request(key, b"lock", 0)
        ask = c.Acquire(call=self.call(1), request=request, wants=wants, session=1, agent=agent)
        return self.locks.setdefault(key, ask)

    def renewals(self) -> list[c.Command]:
        """Renews the nodes' leases as real nodes do. After a longer jump of the clock, those leases have expired."""
        return [c.OpenNode(call=self.call(node)) for node in self.lives]

    def entry(self) -> None:
        commands = [self.command(self.kinds) for _ in range(self.pick(range(1, 6)))]
        self.batch(self.pick(JUMPS_MS), self.renewals() + commands)

    def crowd(self) -> None:
        commands = [self.command(self.crowd_kinds) for _ in range(self.pick(range(3, 10)))]
        self.batch(self.pick([0, 0, 1]), self.renewals() + commands)

    def contend(self) -> None:
        """Lets an agent that is not waiting take a further lock, or sometimes release one, so that long chains form."""
        waiting = {waiter.agent for waiter in self.model.waiters}
        idle = [agent for agent in "pqrstuv" if agent not in waiting]
        holding = [hold.agent for hold in self.model.holds.values() if hold.agent in idle]
        command = self.command([*["lock"] * 10, "unlock", "convert", "size"])
        if isinstance(command, c.Acquire):
            agent, wait_ms = self.pick([*idle, *holding, "", ""]), self.pick([-1] * 9 + [0])
            command = replace(command, session=0, agent=agent, wait_ms=wait_ms, reentrant=False)
        if hasattr(command, "request"):
            command = replace(command, request=c.Request(free_key(b"%d" % self.calls), b"contend", FOREVER))
        self.batch(0, [command])

    def begin_epoch(self) -> None:
        epoch = max(0, self.model.scalars.epoch + self.pick([1, 1, 2, 0, -1]))
        entry = c.BeginEpoch(epoch=epoch, version=self.pick(range(machine.VERSION + 1)))
        self.apply(entry, max(0, epoch + self.pick([0, 0, 0, -1, 1])))

    def stale_entry(self) -> None:
        later, off = self.pick([(-1, 0), (-1, 1), (0, 1), (0, -1), (1, -1), (2, 0)])
        epoch, before = self.model.scalars.epoch + later, whole(self.state)
        asked = self.command(KINDS)
        entry = c.Batch(epoch=epoch, stamp_ms=self.model.now + 10**9, commands=(asked,))
        applied = self.apply(entry, epoch + off)
        assert applied == o.Applied((o.Answer(asked.call, o.Refusal.STALE_EPOCH),))
        assert whole(self.state) == before

    def at_the_next_bound(self) -> None:
        """Advances the clock to the next deadline, or just past it."""
        bound = self.state.next_deadline_ms()
        if bound is not None:
            self.batch(bound + self.pick([0, 1]) - self.model.now, [])

    def restart(self) -> None:
        """Restores the state machine from its stored rows and continues with that state."""
        self.state = State.restored(iter(whole(self.state)))

    # -- commands

    def call(self, node: int) -> c.CallId:
        self.calls += 1
        return c.CallId(node, self.lives[node], self.calls)

    def command(self, kinds: list[str]) -> c.Command:
        """Generates a command of one of these kinds, using the matching new_* method."""
        kind = self.pick(kinds)
        call = self.call(self.pick([1, 1, 2]))
        make: Callable[[c.CallId], c.Command] = getattr(self, f"new_{kind}")
        command = make(call)
        if isinstance(command, c.Acquire):
            self.attempts.append((command.request.key, command.call))
        elif isinstance(command, c.Convert | c.TakeOver | c.SetSize) and kind != "repeat":
            self.replacements.append(command)
            self.attempts.append((command.request.key, command.call))
        return command

    def request(self, kind: bytes) -> c.Request:
        """Generates a request ID. Most are new, some have a record, and some are reused for a different request."""
        name, where = self.pick(["free", "free", "client", "client", "old"]), self.pick(range(16))
        caller = self.pick(["ann"] * 7 + ["bo"])
        key = free_key(b"%d" % self.calls, caller=caller) if name == "free" else client_key(where, caller=caller)
        if name == "old":
            key = self.pick([*self.model.records, key])
        not_after_ms = max(0, self.model.now + (where - 1) * 1_000)
        answered = self.pick([None, None, *ANSWERED]) if key.client else None
        return c.Request(key, kind if where else b"lock", not_after_ms, answered)

    def new_lock(self, call: c.CallId) -> c.Acquire:
        sessions = [id for id, lease in self.model.leases.items() if lease.is_session]
        session = self.pick([0, 0, 0, *sessions * 3, 99])
        wants, agent = self.pick(self.menu), self.pick(AGENTS)
        (wait_ms, lock_delay_ms), words = self.pick(WAITS), self.pick(WORDS)
        ask = c.Acquire(
            call=call,
            request=self.request(b"lock"),
            wants=wants,
            slots=self.slots_for(wants),
            session=session,
            agent=agent,
            wait_ms=wait_ms,
            lock_delay_ms=lock_delay_ms,
            ttl_ms=0 if session else self.pick(TTLS_MS),
            reentrant=bool(session and agent and len(wants) == 1 and self.pick([False, True])),
            **words,
        )
        self.locks[ask.request.key] = ask
        return ask

    def slots_for(self, wants: tuple[c.Want, ...]) -> tuple[c.Slots, ...]:
        return tuple(c.Slots(name, *self.pick(SLOTS)) for name, mode in wants if mode is N)

    def other_mode(self, want: c.Want) -> c.Want:
        modes = [N, N, N, X] if want.mode is N else [XT, ST, X] if want.mode in (XT, ST) else [X, S]
        return want._replace(mode=self.pick(modes))

    def some_token(self) -> int:
        return int(self.pick([*self.model.holds, *self.model.holds, 1]))

    def new_convert(self, call: c.CallId) -> c.Command:
        token, wants = self.some_token(), self.pick(self.menu)
        if token in self.model.holds and self.pick([False, True]):
            wants = tuple(map(self.other_mode, self.model.holds[token].wants))
        return c.Convert(
            call=call, request=self.request(b"convert"), token=token, wants=wants, slots=self.slots_for(wants)
        )

    def new_take_over(self, call: c.CallId) -> c.Command:
        session = self.pick([0, 0, 1, *self.model.leases])
        return c.TakeOver(
            call=call,
            request=self.request(b"take over"),
            token=self.some_token(),
            session=session,
            ttl_ms=0 if session else self.pick([5, 1_000]),
            agent=self.pick(AGENTS),
            owner="worker",
            lock_delay_ms=self.pick([0, 5]),
            heir=self.pick(["", "bo", "ann"]),
            **self.pick([{}, {"by_holder": True}, {"in_use": True, "global_agent": True}]),
        )

    def new_size(self, call: c.CallId) -> c.Command:
        name, size = self.pick(["g", "g", "g", "a/g"]), self.pick([0, 1, 2, 2, 3, 4, 4])
        return c.SetSize(call=call, request=self.request(b"size"), name=name, size=size)

    def new_ask(self, call: c.CallId) -> c.Command:
        return c.Ask(
            call=call,
            token=self.pick(
                [self.some_token(), *[hold.replaces for hold in self.model.holds.values() if hold.replaces]]
            ),
            name=self.pick(["", self.pick(self.menu)[0].name]),
            caller="bo",
            reason=self.pick(["deploy", "backup"]),
            owner="ops",
        )

    def new_repeat(self, call: c.CallId) -> c.Command:
        """Retries or cancels a recent Convert, TakeOver or SetSize."""
        if not self.replacements:
            return c.Barrier(call=call)
        earlier: c.Convert = self.pick(self.replacements[-3:])
        return replace(earlier, call=call) if self.pick([False, True]) else c.Cancel(call=call, key=earlier.request.key)

    def new_reenter(self, call: c.CallId) -> c.Command:
        held = [hold for hold in self.model.holds.values() if hold.session and hold.agent]
        if not held:
            return c.Barrier(call=call)
        hold: t.Hold = self.pick(held)
        wants = (self.pick([self.other_mode(hold.wants[0]), self.other_mode(hold.wants[0]), self.pick(self.menu)[0]]),)
        asked: dict[str, Any] = {
            "wants": wants,
            "slots": self.slots_for(wants),
            "session": hold.session,
            "agent": hold.agent,
            "reentrant": True,
            "once": None,
            "schedule": None,
            "ttl_ms": 0,
        }
        ask = replace(self.new_lock(call), **asked)
        self.locks[ask.request.key] = ask
        return ask

    def new_retry(self, call: c.CallId) -> c.Command:
        """Generates another attempt at an earlier request, or proposes the very same call again."""
        if not self.locks:
            return c.Barrier(call=call)
        ask: c.Acquire = self.pick([*self.locks.values()])
        attempt = self.pick(range(5))
        return replace(ask, call=call, attempt=attempt) if attempt < 4 else ask

    def new_unlock(self, call: c.CallId) -> c.Command:
        request, how = self.request(b"unlock"), self.pick(["token", "agent", "name", "force"])
        hold = self.pick([*self.model.holds.values()]) if self.model.holds else None
        token, name = (hold.token, hold.wants[0].name) if hold else (99, "a")
        name += self.pick(["", "b"]) if name.endswith("/") else ""
        if how == "agent":
            session, agent = (hold.session, hold.agent) if hold else (1, "t1")
            return c.Release(call=call, request=request, session=session, name=name, agent=agent)
        if how == "name":
            return c.Release(call=call, request=request, name=name, by_name=True)
        if how == "force":
            who: dict[str, Any] = {"owner": "operator", "credential": "t:1"}
            return c.Release(call=call, request=request, token=token, force=True, reason="stuck", **who)
        return c.Release(call=call, request=request, token=token, name=self.pick(["", name, "b"]))

    def new_cancel(self, call: c.CallId) -> c.Command:
        return c.Cancel(call=call, key=self.pick([*self.locks, free_key(b"unseen"), client_key(3)]))

    def new_withdraw(self, call: c.CallId) -> c.Command:
        rows: list[t.Waiter | t.Hold] = [*self.model.waiters, *self.model.holds.values()]
        ended: list[tuple[c.Key, c.CallId | None]] = [(row.key, row.call) for row in rows if row.call]
        ended += self.attempts[-6:]
        key, its_call = self.pick([*ended, (free_key(b"unseen"), call)])
        return c.Withdraw(call=call, key=key, ended=its_call)

    def new_renew(self, call: c.CallId) -> c.Command:
        leased = [token for token, hold in self.model.holds.items() if hold.lease and not hold.session]
        token, ttl_ms = self.pick(leased * 2 + [*self.model.holds, 99]), self.pick([1, 10, 1_000])
        return c.Renew(call=call, caller=self.pick(["ann", "ann", "ann", "bo"]), token=token, ttl_ms=ttl_ms)

    def new_late_release(self, call: c.CallId) -> c.Command:
        """Generates a Release with the fields of version 10, preferably of a hold that has lapsed or is stopping."""
        late = [token for token, hold in self.model.holds.items() if hold.stop or self.model.has_lapsed(hold.lease)]
        token, lost = self.pick([*late * 3, *self.model.holds, 99]), self.pick([True, False])
        return c.Release(call=call, request=self.request(b"unlock"), token=token, lost=lost, unless_stopping=not lost)

    def new_open(self, call: c.CallId) -> c.Command:
        ttl_ms, owner = self.pick([(20, ""), (1_000, "ann"), (1_000, ""), (KEEP_MS * 9, "bob")])
        return c.OpenSession(call=call, request=self.request(b"open"), ttl_ms=ttl_ms, owner=owner)

    def new_keep(self, call: c.CallId) -> c.Command:
        caller, session = self.pick(["ann", "ann", "bo"]), self.pick([*self.model.leases, 99])
        return c.KeepAlive(call=call, caller=caller, session=session)

    def new_close(self, call: c.CallId) -> c.Command:
        caller, session = self.pick(["ann", "ann", "bo"]), self.pick([*self.model.leases, 99])
        return c.CloseSession(call=call, caller=caller, session=session)

    def new_node(self, call: c.CallId) -> c.Command:
        """Generates an OpenNode from a node's next incarnation, or a late one from its previous incarnation."""
        late = self.pick([False, True])
        self.lives[call.node] += not late
        return c.OpenNode(call=call._replace(life=self.lives[call.node] - late))

    def new_registry(self, call: c.CallId) -> c.Command:
        what, kind = self.pick("rrul"), self.pick(list(c.RegistryKind))
        name = self.pick(["a", "ann"])
        if what == "r":
            return c.Register(call=call, kind=kind, name=name)
        if what == "u":
            return c.Unregister(call=call, kind=kind, id=self.pick([*self.model.registry, 99]))
        after, limit, how = self.pick([0, 1, 2]), self.pick([1, 2]), self.pick(["page", "name", "id"])
        which = {"name": {"name": name}, "id": {"id": self.pick([*self.model.registry, 99])}, "page": {}}[how]
        return c.ListRegistered(call=call, kind=kind, after=after, limit=limit, **which)

    def new_credential(self, call: c.CallId) -> c.Command:
        what, id = self.pick("ccrld"), self.pick([*self.model.credentials, 99])
        match what:
            case "c":
                name, role, sha256 = self.pick(["ci", "ops"]), self.pick(list(c.Role)), self.pick([b"1", b"2", b"3"])
                prefixes = self.pick([(), ("a/",), ("a", "b")])
                how: dict[str, Any] = {"name": name, "role": role, "sha256": sha256, "prefixes": prefixes}
                return c.CreateCredential(call=call, request=self.request(b"create" + sha256), **how)
            case "r":
                return c.RevokeCredential(call=call, id=id)
            case "d":
                return c.Deny(call=call, is_known=self.pick([True, False]))
        return c.ListCredentials(call=call, after=self.pick([0, 1, id]), limit=self.pick([1, 2]))

    def new_quota(self, call: c.CallId) -> c.Command:
        how = self.pick(["set", "set", "set", "remove", "remove", "list"])
        if how == "list":
            return c.ListQuotas(call=call)
        whose: dict[str, Any] = self.pick([{"prefix": "a"}, {"prefix": "a/"}, {"prefix": "b"}, {"identity": "ann"}])
        counted = self.pick(
            [[c.QuotaResource.HOLDS], [c.QuotaResource.WAITERS], [c.QuotaResource.WAITERS, c.QuotaResource.HOLDS]]
        )
        if "identity" in whose:
            counted = self.pick([counted, [c.QuotaResource.SESSIONS]])
        bounds = tuple(c.QuotaLimit(each, self.pick([0, 1, 2, 3, 5, 9])) for each in counted) if how == "set" else ()
        return c.SetQuota(call=call, request=self.request(b"quota%d" % len(bounds)), bounds=bounds, **whose)

    def new_read(self, call: c.CallId) -> c.Command:
        what, name = self.pick("igglttz"), self.pick([*[wants[0].name for wants in self.menu], "a/c/2", "zz"])
        token, arrival = self.pick([0, *self.model.holds]), self.pick([0, *(w.arrival for w in self.model.waiters)])
        resume = self.pick([(), (), (2, token, arrival, 2), (2**32, token, arrival, 2**32)])
        match what:
            case "i":
                return c.IsLocked(call=call, name=name)
            case "g":
                return c.Get(call=call, name=name, limit=self.pick([1, 2, 3]), resume=resume)
            case "z":
                return c.ListSizes(call=call, prefix=self.pick(["", "a/"]), after=self.pick(["", "a/g"]), limit=1)
            case "t":
                return c.CheckToken(call=call, name=name, token=self.pick([*self.model.holds, 99]))
        prefix, after = self.pick(["", "", "a", "a/", "a/c/1"]), self.pick(["", "", "a", "a/", "é"])
        owner, mode = self.pick([("", None), ("ann", None), ("", X), ("bob", S)])
        limit, with_waiters = self.pick([1, 2, 3, 4]), self.pick([True, False])
        ask = c.ListHolds(
            call=call, prefix=prefix, after=after, limit=limit, owner=owner, mode=mode, with_waiters=with_waiters
        )
        if self.pick([False, False, True]):
            return replace(ask, token=self.pick([*self.model.holds, 99]))
        return replace(ask, resume=resume, names_only=not with_waiters and self.pick([False, True]))

    # -- after every step

    def check(self) -> None:
        assert list(self.state.invariants()) == []
        self.state_and_model_are_the_same()
        self.a_store_that_followed_restores_the_same()
        self.bounds_are_known()

    def state_and_model_are_the_same(self) -> None:
        state, model = self.state, self.model
        assert state.scalars == model.scalars
        assert state.leases == model.leases
        assert state.holds == model.holds
        waiters = sorted(state.waiters.values(), key=lambda waiter: waiter.arrival)
        assert [replace(waiter, gate=None) for waiter in waiters] == model.waiters
        if model.is_v7 and not state.scalars.has_backlog:
            assert not any(is_due(state.locks, waiter) for waiter in waiters)
        assert state.delays == model.delays
        assert state.records == model.records
        assert state.marks == model.marks
        assert state.nodes == model.nodes
        assert state.registry == model.registry
        assert state.credentials == model.credentials
        assert state.quotas == model.quotas
        assert state.sizes == model.sizes
        assert state.runs == model.runs
        assert state.jobs == model.jobs
        world = model.world()
        assert all(is_wanted(state.locks, hold) == world.is_wanted(hold) for hold in world.holds)

    def a_store_that_followed_restores_the_same(self) -> None:
        records = whole(self.state)
        restored = self.restored = State.restored(iter(records))
        assert whole(restored) == records
        assert restored.next_deadline_ms() == self.state.next_deadline_ms()
        assert restored.next_record_expiry_ms() == self.state.next_record_expiry_ms()
        assert {(table, key): value for table, key, value in records} == {
            **self.stored,
            ("scalars", None): self.state.scalars,
        }

    def bounds_are_known(self) -> None:
        model, pending = self.model, []
        leases, nodes = list(model.leases.values()), list(model.nodes.values())
        pending += [-1 if lease.ending else lease.deadline_ms for lease in leases]
        pending += [-1 if node.ending else node.deadline_ms for node in nodes]
        pending += [waiter.until_ms for waiter in model.waiters if waiter.until_ms]
        pending += [-1] if model.scalars.has_backlog or model.scalars.resizing else []
        pending += [delay.until_ms for delay in model.delays.values()]
        pending += [hold.stop.until_ms for hold in model.holds.values() if hold.stop and hold.stop.until_ms]
        assert self.state.next_deadline_ms() == min(pending, default=None)
        assert more_is_due(self.state) == (min(pending, default=model.now) < model.now)


def without_cycle(answer: o.Answer) -> o.Answer:
    return replace(answer, outcome=o.Deadlock(())) if isinstance(answer.outcome, o.Deadlock) else answer
