"""Contains the state of the naive model and answers its reads, with linear searches and no indexes."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_rules import TREES, World, X, is_within, kind, slots_entry


def holders_after(holders: list[o.Holder], resume: tuple[int, ...]) -> list[o.Holder]:
    return [each for each in holders if (len(each.tree) or 2**32, each.token) > resume[:2]]


def waiters_after(waiters: list[o.WaiterInfo], resume: tuple[int, ...]) -> list[o.WaiterInfo]:
    return [each for each in waiters if (each.arrival, len(each.tree) or 2**32) > resume[2:]]


@dataclass(frozen=True)
class Limits:
    """Contains the per-entry and per-answer limits, set low enough for tests to reach them."""

    leases: int
    names: int
    waiters: int
    removals: int
    records: int
    holders_shown: int
    names_per_page: int
    mark_ranges: int
    quotas: int
    runs: int
    taken: int
    cleared: int
    swept: int
    searched: int


def names_of(wants: tuple[c.Want, ...]) -> tuple[str, ...]:
    return tuple(want.name for want in wants)


def run_of(row: c.Acquire | t.Waiter | t.Hold) -> t.RunKey:
    """Returns the lock name and the key of a request or hold. The key is empty if it has none."""
    return row.wants[0].name, row.once.key if row.once else ""


def names_and_trees(wants: tuple[c.Want, ...]) -> dict[str, tuple[str, ...]]:
    """Returns the fields of a request record that say what a blocked request wanted."""
    trees = tuple(want for want in wants if want.mode in TREES)
    return {"names": names_of(tuple(want for want in wants if want not in trees)), "trees": names_of(trees)}


def outermost_first(want: c.Want) -> tuple[bool, int]:
    return want.mode not in TREES, len(want.name)


def sequences(answered: c.Answered) -> set[int]:
    return set(range(answered.below)).union(*(range(first, last + 1) for first, last in answered.ranges))


def as_ranges(answered: set[int]) -> c.Answered:
    below = 0
    ranges: list[tuple[int, int]] = []
    for sequence in sorted(answered):
        if sequence == below:
            below += 1
        elif ranges and sequence == ranges[-1][1] + 1:
            ranges[-1] = ranges[-1][0], sequence
        else:
            ranges.append((sequence, sequence))
    return c.Answered(below, tuple(ranges))


Filter = Callable[[c.Want], bool]


def on(name: str) -> Filter:
    """Returns a filter for the wants on a lock name, including the trees above it."""
    return lambda want: is_within(c.Want(name, X), want)


def above(prefix: str) -> Filter:
    return lambda want: want.mode in TREES and prefix.startswith(want.name)


def named(name: str, *, only_tree: bool = False) -> Filter:
    return lambda want: want.name == name and (want.mode in TREES or not only_tree)


def same_lock(lock: c.Want) -> Filter:
    return lambda want: want.name == lock.name and (want.mode in TREES) == (lock.mode in TREES)


class ModelState:
    record_keep_ms, wait_grace_ms = 300_000, 10_000

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.scalars = t.Scalars()
        self.leases: dict[int, t.Lease] = {}
        self.holds: dict[int, t.Hold] = {}
        self.waiters: list[t.Waiter] = []
        """The waiters, in arrival order."""
        self.offered: set[int] = set()
        """The arrival numbers of the waiters that have been offered their locks, and have not claimed them."""
        self.delays: dict[t.DelayKey, t.Delay] = {}
        self.records: dict[c.Key, t.Record] = {}
        self.marks: dict[t.MarkKey, t.Mark] = {}
        self.nodes: dict[t.NodeKey, t.NodeLease] = {}
        self.registry: dict[int, t.RegistryEntry] = {}
        self.credentials: dict[int, t.Credential] = {}
        self.quotas: dict[t.QuotaKey, t.Quota] = {}
        self.sizes: dict[str, t.Size] = {}
        self.runs: dict[t.RunKey, t.Run] = {}
        self.jobs: dict[str, t.Job] = {}
        self.answers: list[o.Answer] = []
        self.events: list[o.Event] = []
        self.notices: list[o.Notice] = []

    @property
    def now(self) -> int:
        return self.scalars.clock_ms

    def has_lapsed(self, id: int) -> bool:
        lease = self.leases.get(id)
        return lease is not None and (lease.ending or (self.scalars.version >= 9 and self.now > lease.deadline_ms))

    def world(self, request: t.Waiter | None = None, own: t.Hold | None = None) -> World:
        """Returns a copy of the rows, with a new request at the end of the queue if one is given."""
        waiters = [*self.waiters, request] if request else list(self.waiters)
        converting = request.key if request and own else None
        return World(list(self.holds.values()), waiters, list(self.delays.values()), self.sizes, own, converting)

    def set(self, **fields: object) -> None:
        self.scalars = replace(self.scalars, **fields)

    def answer(self, call: c.CallId, outcome: o.Outcome, key: c.Key | None = None) -> None:
        self.answers.append(o.Answer(call, outcome, key))

    def tell(
        self,
        what: o.EventKind,
        row: t.Hold | t.Waiter | None,
        wants: tuple[c.Want, ...],
        reason: str = "",
        by: c.Release | None = None,
        since_ms: int = 0,
    ) -> None:
        self.set(revision=self.scalars.revision + 1)
        event = o.Event(revision=self.scalars.revision, kind=what, wants=wants, clock_ms=self.now, reason=reason)
        if by:
            event = replace(event, by=by.owner, by_identity=by.request.key.caller, by_credential=by.credential)
        if row:
            event = replace(event, owner=row.owner, session=row.session, since_ms=since_ms, slots=row.slots)
            if what in (o.EventKind.RELEASED, o.EventKind.EXPIRED, o.EventKind.BROKEN) and isinstance(row, t.Hold):
                event = replace(event, since_ms=row.acquired_ms)
            elif what is o.EventKind.LEFT and isinstance(row, t.Waiter):
                event = replace(event, since_ms=row.since_ms)
        self.events.append(replace(event, token=row.token) if isinstance(row, t.Hold) else event)

    def amend_event(self, **fields: object) -> None:
        self.events[-1] = replace(self.events[-1], **fields)

    # -- request ids

    def note(self, key: c.Key, outcome: str, **fields: object) -> None:
        """Updates the request's record, and creates it if there is none."""
        until_ms = 0 if outcome in ("Granted", "Queued", "Stopping") else self.now + self.record_keep_ms
        record = self.records.get(key) or t.Record(key=key, asked=b"", outcome=outcome)
        self.records[key] = replace(record, outcome=outcome, until_ms=until_ms, **fields)

    def is_answered(self, key: c.Key) -> bool:
        mark = self.marks.get(t.MarkKey(key.caller, key.client))
        return mark is not None and bool(key.client) and key.sequence in sequences(mark.answered)

    def heed(self, request: c.Request) -> None:
        said = request.answered
        if said is None:
            return
        key = t.MarkKey(request.key.caller, request.key.client)
        old = sequences(self.marks[key].answered) if key in self.marks else set()
        answered = as_ranges(old | sequences(said))
        if len(answered.ranges) > self.limits.mark_ranges:
            answered = as_ranges(old | set(range(said.below)))
        self.marks[key] = t.Mark(key.caller, key.client, answered, self.now + self.record_keep_ms)
        for each in [each for each in self.records if (each.caller, each.client) == key]:
            is_new = each.sequence in sequences(answered) - old
            if is_new and self.records[each].outcome != "Queued":
                del self.records[each]

    def known(self, request: c.Request) -> o.Refusal | t.Record | None:
        self.heed(request)
        record = self.records.get(request.key)
        if self.is_answered(request.key):
            return o.Refusal.ANSWERED
        if record is None:
            return o.Refusal.TOO_OLD if self.now > request.not_after_ms else None
        return o.Refusal.ID_REUSED if record.asked not in (b"", request.asked) else record

    def once(self, request: c.Request) -> o.Outcome | None:
        """Returns the answer to a repeated request. A new request is given a record instead."""
        known = self.known(request)
        if known is None:
            self.records[request.key] = t.Record(key=request.key, asked=request.asked, outcome="")
            return None
        if isinstance(known, o.Refusal):
            return known
        return o.Refusal.ID_REUSED if known.outcome == "Queued" else self.repeated(known)

    def repeated(self, record: t.Record) -> o.Outcome:
        lease, hold = self.leases.get(record.token), self.holds.get(record.token)
        match record.outcome:
            case "CredentialCreated":
                return o.CredentialCreated(record.token)
            case "OverQuota":
                prefix, identity, counts = record.names
                return o.OverQuota(o.QuotaUsage(prefix, identity, c.QuotaResource[counts], record.count, record.token))
            case "QuotaSet":
                return o.QuotaSet(record.count > 0, self.all_used(t.QuotaKey(*record.names)))
            case "Granted" if hold and not self.has_lapsed(hold.lease):
                return self.granted(hold)
            case "Granted":
                return o.Lost(record.token)
            case "Opened" if lease and not self.has_lapsed(lease.id):
                return o.Opened(lease.id, self.remaining(lease.id), lease.ttl_ms)
            case "Opened":
                return o.SessionEnded()
            case "HeldByOther":
                return o.HeldByOther(self.conflict(record.names, record.trees, own=record.token))
            case "TimedOut":
                return o.TimedOut(self.conflict(record.names, record.trees))
            case "NotHeld":
                return o.NotHeld(self.conflict(record.names).holders)
            case "Released":
                return o.Released(record.token, record.count, record.run)
            case "Stopping":
                return o.Stopping(record.token)
            case "Confirmed":
                return o.Confirmed(record.token)
            case "Unconfirmed":
                return o.Unconfirmed(record.token, max(0, record.count - self.now) if record.count else -1)
            case "Done" if record.run:
                return o.Done(record.run)
            case "AttemptsExhausted" if record.run:
                return o.AttemptsExhausted(record.run)
            case "RunsForgotten":
                return o.RunsForgotten(record.count, record.token, record.run)
            case "RunForgotten":
                return o.RunForgotten(record.run, bool(record.count))
            case "Deadlock":
                return o.Deadlock(record.cycle)
            case "UpgradeRefused":
                return o.UpgradeRefused(record.token)
            case "TooFewSlots":
                return o.TooFewSlots(record.names[0], record.count, record.token)
            case "PauseSet":
                return o.PauseSet(bool(record.count))
            case "SizeSet":
                return o.SizeSet(record.count)
        without_fields: o.Outcome = getattr(o, record.outcome)()
        return without_fields

    def granted(self, hold: t.Hold, waited_ms: int = 0) -> o.Granted:
        wants = hold.wants if hold.slots or hold.replaces else ()
        run = self.runs.get(run_of(hold))
        remaining_ms = max(0, hold.stop.lease_until_ms - self.now) if hold.stop else self.remaining(hold.lease)
        return o.Granted(hold.token, remaining_ms, waited_ms, hold.count, wants, hold.slots, run)

    def used(self, key: t.QuotaKey, bound: c.QuotaLimit) -> o.QuotaUsage:
        """Counts a quota's usage from scratch, over all holds and waiters."""
        if bound.counts is c.QuotaResource.SESSIONS:
            count = len([lease for lease in self.leases.values() if lease.is_session and lease.caller == key.identity])
        elif bound.counts is c.QuotaResource.RUNS:
            count = self.count_runs(key, self.runs.values())
        else:
            rows = self.holds.values() if bound.counts is c.QuotaResource.HOLDS else self.waiters
            whose = [row for row in rows if key.identity in ("", row.key.caller)]
            count = len([name for row in whose for name in names_of(row.wants) if name.startswith(key.prefix)])
        return o.QuotaUsage(key.prefix, key.identity, bound.counts, bound.most, count)

    def count_runs(self, key: t.QuotaKey, runs: Iterable[t.Run]) -> int:
        return len([run for run in runs if key.identity in ("", run.identity) and run.name.startswith(key.prefix)])

    def all_used(self, key: t.QuotaKey) -> tuple[o.QuotaUsage, ...]:
        return tuple(self.used(key, bound) for bound in self.quotas[key].bounds) if key in self.quotas else ()

    # -- holders and waiters

    def remaining(self, lease: int) -> int:
        return max(0, self.leases[lease].deadline_ms - self.now) if lease in self.leases else 0

    def taken(self) -> list[c.Want]:
        held = [want for hold in self.holds.values() for want in hold.wants]
        return held + [c.Want(delay.name, delay.mode) for delay in self.delays.values()]

    def in_use(self) -> list[c.Want]:
        return self.taken() + [want for waiter in self.waiters for want in waiter.wants]

    def holders(self, name: str, matches: Filter) -> list[o.Holder]:
        """Describes the matching wants of all holds, under this name."""
        held = [(hold, want) for hold in self.holds.values() for want in hold.wants if matches(want)]
        return [
            o.Holder(
                name=name,
                mode=want.mode,
                ttl_ms=self.leases[hold.lease].ttl_ms if hold.lease else 0,
                lease_remaining_ms=self.remaining(hold.lease),
                names=len(hold.wants),
                identity=hold.key.caller,
                tree=want.name if want.mode in TREES else "",
                slots=slots_entry(hold, want.name),
                run_key=run_of(hold)[1],
                run_attempt=hold.run_attempt,
                in_use=hold.in_use and not hold.is_finished,
                stop=hold.stop,
                **{field: getattr(hold, field) for field in HOLDER_AS_HOLD},
            )
            for hold, want in sorted(held, key=lambda pair: outermost_first(pair[1]))
        ]

    def waiting(self, name: str, matches: Filter) -> list[o.WaiterInfo]:
        places = [(waiter, want) for waiter in self.waiters for want in sorted(waiter.wants, key=outermost_first)]
        return [
            o.WaiterInfo(
                name=name,
                mode=want.mode,
                position=position,
                identity=waiter.key.caller,
                tree=want.name if want.mode in TREES else "",
                slots=slots_entry(waiter, want.name),
                run_key=run_of(waiter)[1],
                offered_to_node=waiter.call.node if waiter.arrival in self.offered else 0,
                **{field: getattr(waiter, field) for field in WAITING_AS_WAITER},
            )
            for position, (waiter, want) in enumerate([place for place in places if matches(place[1])])
        ]

    def in_use_beneath(self, prefix: str) -> list[c.Want]:
        """Returns the first locks beneath a tree: held before awaited, names before trees, and shared ones last."""
        beneath = [want for want in self.in_use() if want.name.startswith(prefix) and not above(prefix)(want)]
        taken = set(beneath) & set(self.taken())
        ordered = sorted(taken, key=lambda want: (want.mode in TREES, kind(want) is c.Mode.SHARED, want.name))
        for want in sorted(beneath, key=lambda want: (want.mode in TREES, want.name)):
            ordered += [] if any(map(same_lock(want), ordered)) else [want]
        return ordered[: self.limits.holders_shown]

    def conflict(self, names: tuple[str, ...], trees: tuple[str, ...] = (), *, own: int = 0) -> o.Conflict:
        parts = [(name, on(name)) for name in names]
        for prefix in trees:
            parts += [(prefix, above(prefix)), *[(lock.name, same_lock(lock)) for lock in self.in_use_beneath(prefix)]]
        holders = [holder for part in parts for holder in self.holders(*part) if holder.token != own]
        waiters = sum(len(self.waiting(*part)) for part in parts)
        delays = [delay for delay in self.delays.values() for _, matches in parts if matches(c.Want(*delay.key[:2]))]
        delayed_until_ms = max((delay.until_ms for delay in delays), default=0)
        return o.Conflict(tuple(holders[: self.limits.holders_shown]), waiters, delayed_until_ms)

    # -- reads

    def is_gone(self, token: int) -> bool:
        """Returns whether reads leave a hold out, although it has not been removed yet."""
        return self.scalars.version >= 9 and self.has_lapsed(self.holds[token].lease)

    def live_holders(self, name: str, matches: Filter) -> list[o.Holder]:
        return [holder for holder in self.holders(name, matches) if not self.is_gone(holder.token)]

    def delayed_until_ms(self, name: str) -> int:
        """Returns when the lock delays end, counting those that would begin if the lapsed holds were removed now."""
        ends = [self.conflict((name,)).delayed_until_ms]
        for hold in [self.holds[each.token] for each in self.holders(name, on(name)) if self.is_gone(each.token)]:
            is_released = (hold.is_finished or self.leases[hold.lease].closed) and not (hold.stop or hold.is_lost)
            if hold.lock_delay_ms and not is_released:
                ends.append(self.now + hold.lock_delay_ms)
        return max(ends)

    def lock_state(self, name: str, holders_max: int, waiters_max: int, resume: tuple[int, ...] = ()) -> o.LockState:
        holders, waiting = self.live_holders(name, on(name)), self.waiting(name, on(name))
        return o.LockState(
            tuple(holders_after(holders, resume)[:holders_max]),
            tuple(waiters_after(waiting, resume)[:waiters_max]),
            len(holders),
            len(waiting),
            self.delayed_until_ms(name),
            self.sizes[name].size if name in self.sizes else 0,
            sum(holder.slots.take for holder in holders if holder.slots),
            len(self.world().reserved(name, self.waiters)),
            resume,
        )

    def IsLocked(self, ask: c.IsLocked) -> None:
        self.answer(ask.call, self.lock_state(ask.name, self.limits.holders_shown, 0))

    def Get(self, ask: c.Get) -> None:
        page = self.lock_state(ask.name, ask.limit, ask.limit, ask.resume)
        longer = self.lock_state(ask.name, ask.limit + 1, ask.limit + 1, ask.resume)
        self.answer(ask.call, replace(page, has_more=longer != page))

    def ListHolds(self, ask: c.ListHolds) -> None:
        if ask.token:
            return self.answer(ask.call, o.HoldPage(tuple(self.rows_of_token(ask))))
        names = {want.name for want in self.in_use()}
        trees = {want.name for want in filter(above(ask.prefix), self.in_use())}
        names = {name for name in names if name > ask.after} | ({ask.after} if ask.resume else set())
        page = [name for name in sorted(names) if name.startswith(ask.prefix) or name in trees]
        if ask.names_only:
            return self.answer(ask.call, self.page_of_names(ask, [name for name in page if name > ask.after]))
        found: list[o.Holder] = []
        waiting: list[o.WaiterInfo] = []
        last, has_more = "", False
        for place, name in enumerate(page):
            if len(found) + len(waiting) >= ask.limit or place == self.limits.names_per_page:
                last = page[place - 1]
                break
            listed = named(name, only_tree=not name.startswith(ask.prefix))
            resume = ask.resume if name == ask.after else ()
            held = holders_after(self.live_holders(name, listed), resume)
            held = [each for each in held if self.is_asked_for(ask, each)]
            queued = waiters_after(self.waiting(name, listed), resume) if ask.with_waiters else []
            queued = [each for each in queued if self.is_asked_for(ask, each)]
            found += held[: ask.limit]
            waiting += queued[: ask.limit]
            if held[ask.limit :] or queued[ask.limit :]:
                last, has_more = name, True
                break
        return self.answer(ask.call, o.HoldPage(tuple(found), tuple(waiting), last, ask.resume, has_more))

    def page_of_names(self, ask: c.ListHolds, in_use: list[str]) -> o.HoldPage:
        page = in_use[: min(5 * ask.limit, self.limits.names_per_page)]
        rows = [self.live_holders(name, named(name, only_tree=not name.startswith(ask.prefix))) for name in page]
        held = {row.name for holders in rows for row in holders if self.is_asked_for(ask, row)}
        return o.HoldPage((), next=page[-1] if page != in_use else "", names=tuple(sorted(held)))

    def rows_of_token(self, ask: c.ListHolds) -> list[o.Holder]:
        names = sorted({name for hold in self.holds.values() for name in names_of(hold.wants)})
        rows = [row for name in names for row in self.live_holders(name, named(name)) if row.token == ask.token]
        in_place = [row for row in rows if row.name.startswith(ask.prefix) and row.name > ask.after]
        return [row for row in in_place if self.is_asked_for(ask, row)]

    def is_asked_for(self, ask: c.ListHolds, row: o.Holder | o.WaiterInfo) -> bool:
        return ask.owner in ("", row.owner) and ask.mode in (
            None,
            X if kind(c.Want("", row.mode)) is X else c.Mode.SHARED,
        )

    def CheckToken(self, ask: c.CheckToken) -> None:
        holders = self.live_holders(ask.name, on(ask.name))
        state = o.TokenState(False, tuple(holders[: self.limits.holders_shown]))
        if ask.token in [holder.token for holder in holders] and not self.has_lapsed(self.holds[ask.token].lease):
            hold = self.holds[ask.token]
            state = replace(state, is_current=True, wanted=self.world().is_wanted(hold), asked=hold.asked)
        self.answer(ask.call, state)

    def ListSizes(self, ask: c.ListSizes) -> None:
        names = [name for name in sorted(self.sizes) if name.startswith(ask.prefix) and name > ask.after]
        page = []
        for name in names[: ask.limit]:
            waiters = len([waiter for waiter in self.waiters if slots_entry(waiter, name)])
            page.append(o.SizeInfo(name, self.sizes[name].size, self.lock_state(name, 0, 0).slots_held, waiters))
        self.answer(ask.call, o.SizePage(tuple(page), page[-1].name if len(page) < len(names) else ""))

    def Barrier(self, ask: c.Barrier) -> None:
        self.answer(ask.call, o.Passed())

    # -- the registry

    def entries(self, kind: c.RegistryKind, name: str = "") -> list[tuple[int, str]]:
        mine = [entry for entry in self.registry.values() if entry.kind is kind and name in ("", entry.name)]
        return sorted((entry.id, entry.name) for entry in mine)

    def Register(self, ask: c.Register) -> None:
        if not self.entries(ask.kind, ask.name):
            id = self.scalars.last_entry_id + 1
            self.set(last_entry_id=id)
            self.registry[id] = t.RegistryEntry(id, ask.kind, ask.name)
        self.answer(ask.call, o.Registered(ask.kind, tuple(self.entries(ask.kind, ask.name))))

    def Unregister(self, ask: c.Unregister) -> None:
        entry = self.registry.get(ask.id)
        if entry is None or entry.kind is not ask.kind:
            return self.answer(ask.call, o.Unregistered(found=False))
        rows: list[t.Hold | t.Waiter] = [*self.holds.values(), *self.waiters]
        used = {row.owner for row in rows}
        if ask.kind is c.RegistryKind.RESOURCE:
            used = {name for row in rows for name in names_of(row.wants)} | {key.name for key in self.delays}
        if entry.name not in used:
            del self.registry[ask.id]
        return self.answer(ask.call, o.Unregistered(found=True, in_use=entry.name in used))

    def ListRegistered(self, ask: c.ListRegistered) -> None:
        found = self.entries(ask.kind, ask.name)
        if ask.id:
            found = [(id, name) for id, name in found if id == ask.id]
        elif not ask.name:
            found = [(id, name) for id, name in found if id > ask.after]
        page = found if ask.name or ask.id else found[: ask.limit]
        self.answer(ask.call, o.Registered(ask.kind, tuple(page), page[-1][0] if len(page) < len(found) else 0))

    # -- credentials

    def CreateCredential(self, ask: c.CreateCredential) -> None:
        self.answer(ask.call, self.create_credential(ask))

    def create_credential(self, ask: c.CreateCredential) -> o.Outcome:
        outcome = self.once(ask.request)
        if outcome is not None:
            return outcome
        if any(row.sha256 == ask.sha256 for row in self.credentials.values()):
            del self.records[ask.request.key]
            return o.Refusal.SECRET_IN_USE
        self.set(last_credential=self.scalars.last_credential + 1)
        id = self.scalars.last_credential
        self.credentials[id] = t.Credential(
            id=id,
            created_ms=self.now,
            created_by=ask.request.key.caller,
            name=ask.name,
            role=ask.role,
            prefixes=ask.prefixes,
            sha256=ask.sha256,
        )
        self.note(ask.request.key, "CredentialCreated", token=id)
        return o.CredentialCreated(id)

    def RevokeCredential(self, ask: c.RevokeCredential) -> None:
        self.answer(ask.call, o.CredentialRevoked(self.credentials.pop(ask.id, None) is not None))

    def ListCredentials(self, ask: c.ListCredentials) -> None:
        found = [row for row in self.credentials.values() if row.id > ask.after]
        page = found[: ask.limit]
        shown = tuple(o.CredentialInfo(**{name: getattr(row, name) for name in CREDENTIAL_AS_SHOWN}) for row in page)
        self.answer(ask.call, o.Credentials(shown, page[-1].id if len(page) < len(found) else 0))

    def Deny(self, ask: c.Deny) -> None:
        self.answer(ask.call, o.Refusal.DENIED if ask.is_known else o.Refusal.UNKNOWN_CALLER)


CREDENTIAL_AS_SHOWN = ("id", "name", "role", "prefixes", "created_ms", "created_by")
HOLDER_AS_HOLD = ("token", "owner", "session", "agent", "acquired_ms", "reason", "metadata", "count", "asked")
WAITING_AS_WAITER = ("owner", "session", "agent", "since_ms", "until_ms", "reason", "metadata", "arrival", "passes")
