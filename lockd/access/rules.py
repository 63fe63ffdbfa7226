"""Defines the access rule of each command that callers can send: its validation, role, limits and audit entry.

The RULES table is at the end of the file. A command that has no rule there is one that only nodes propose. The check_*
functions raise Refused with a message that names the invalid field and its limit.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from lockd.access.validation import (
    check_at_most,
    check_key,
    check_metadata,
    check_name,
    check_page,
    check_request,
    check_text,
    check_token,
    check_ttl,
    invalid,
    out_of_range,
)
from lockd.config import NAME, NAME_RULE, Limits
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.attempts import overlapping_wants
from lockd.machine.commands import Role
from lockd.machine.constants import (
    DAY_MS,
    DECLARATIONS_MAX,
    HOST_BYTES_MAX,
    LOCK_DELAY_MAX_MS,
    NAMES_PER_REQUEST_MAX,
    OUTPUT_BYTES_MAX,
    RUN_KEEP_MAX_MS,
    RUN_KEY_BYTES_MAX,
    SCHEDULE_BYTES_MAX,
    SLOTS_MAX,
    STOP_WAIT_MAX_MS,
)
from lockd.machine.runs import can_forget
from lockd.machine.state import State
from lockd.machine.tables import REMOVED
from lockd.machine.validation import is_period
from lockd.machine.versions import OUTPUTS
from lockd.machine.wants import TREE_MODES

AGENT_BYTES_MAX = 128
PREFIXES_MAX = 64
SHA256_BYTES = 32
UNIX_MAX_MS = 253_370_764_800_000
"""The start of the year 9999. Clients could not display much later times."""


# -- commands


def check_acquire(command: c.Acquire, limits: Limits) -> None:
    if len(command.wants) > 1:
        _check_set(command.wants, command.slots, limits)
    elif command.slots or not (command.wants and command.wants[0].name):
        _check_set(command.wants, command.slots, limits, path="")
    else:
        check_name(command.wants[0].name, limits)
    if command.wait_ms > limits.wait_max_ms:
        rule = f"the limit is {limits.wait_max_ms} (a negative value waits forever)"
        raise out_of_range("wait_ms", command.wait_ms, rule, "wait_max_ms", most=limits.wait_max_ms)
    if command.reentrant and not (command.session and command.agent and len(command.wants) == 1):
        raise invalid("reentrant", "requires a session_id, an agent and exactly one name")
    if command.once:
        _check_once(command, command.once)
        if command.overlaps and (size := len(overlapping_wants(command)[1].name.encode())) > limits.name_bytes:
            problem = f"needs the lock name@key, which has {size} bytes; the limit is {limits.name_bytes}"
            raise invalid("overlap", problem, "name_bytes")
        if command.schedule:
            _check_schedule(command.once, command.schedule)
    _check_holder(command, limits)


def _check_once(command: c.Acquire, once: c.Once) -> None:
    if not once.key:
        raise invalid("key", f"is empty; the mode ONCE requires a key of 1 to {RUN_KEY_BYTES_MAX} bytes")
    check_text("key", once.key, RUN_KEY_BYTES_MAX)
    if once.period_ms and not is_period(once.period_ms):
        raise invalid("period_ms", f"is {once.period_ms}; it must divide a day ({DAY_MS}), or be a week ({7 * DAY_MS})")
    if once.keep_ms < once.period_ms:
        raise invalid("keep_ms", f"is {once.keep_ms}; it must be at least period_ms, which is {once.period_ms}")
    check_at_most("keep_ms", once.keep_ms, RUN_KEEP_MAX_MS)
    if command.reentrant:
        raise invalid("reentrant", "cannot be combined with a key")


def _check_schedule(once: c.Once, schedule: c.Schedule) -> None:
    given = {"schedule": schedule.text, "due_in_ms": schedule.due_in_ms, "due_unix_ms": schedule.due_unix_ms}
    if once.period_ms:
        if field := next((field for field, value in given.items() if value), ""):
            raise invalid(field, "cannot be combined with period_ms; a job has either a schedule or a period")
    elif not schedule.text:
        raise invalid("schedule", "is empty; due_in_ms and due_unix_ms require it, and allowance_ms it or period_ms")
    elif not schedule.due_in_ms:
        raise invalid("due_in_ms", "is 0; schedule requires the time until the next run is due")
    check_text("schedule", schedule.text, SCHEDULE_BYTES_MAX)
    check_at_most("due_in_ms", schedule.due_in_ms, RUN_KEEP_MAX_MS)
    check_at_most("due_unix_ms", schedule.due_unix_ms, UNIX_MAX_MS)
    check_at_most("allowance_ms", schedule.allowance_ms, RUN_KEEP_MAX_MS)
    if once.keep_ms < schedule.due_in_ms:
        raise invalid("keep_ms", f"is {once.keep_ms}; it must be at least due_in_ms, which is {schedule.due_in_ms}")


def _check_holder(command: c.Acquire | c.TakeOver, limits: Limits) -> None:
    """Checks the fields that describe a new hold's lease and holder, and the request ID."""
    if command.session and command.ttl_ms:
        raise invalid(
            "ttl_ms", f"is {command.ttl_ms}, but cannot be combined with session_id; the session's TTL applies"
        )
    if command.ttl_ms:
        check_ttl(command.ttl_ms, limits, may_be_zero=type(command) is c.Acquire)
    if command.lock_delay_ms > LOCK_DELAY_MAX_MS:
        rule = f"the limit is {LOCK_DELAY_MAX_MS}"
        raise out_of_range("lock_delay_ms", command.lock_delay_ms, rule, most=LOCK_DELAY_MAX_MS)
    if command.agent:
        check_text("agent", command.agent, AGENT_BYTES_MAX)
    if command.owner:
        check_text("owner", command.owner, limits.owner_bytes, "owner_bytes")
    if command.reason:
        check_text("reason", command.reason, limits.reason_bytes, "reason_bytes")
    if command.metadata:
        check_metadata(command.metadata, limits)
    check_request(command.request)


def _check_set(wants: tuple[c.Want, ...], slots: tuple[c.Slots, ...], limits: Limits, path: str = "wants[{}].") -> None:
    """Checks the locks of a request. In errors, `path` comes before each field, with the lock's index filled in."""
    if not 0 < len(wants) <= NAMES_PER_REQUEST_MAX:
        raise invalid("wants", f"has {len(wants)} names; it must have 1 to {NAMES_PER_REQUEST_MAX}")
    seen: dict[str, str] = {}
    for index, (name, mode) in enumerate(wants):
        at = path.format(index)
        if not name and mode in TREE_MODES:
            raise invalid(f"{at}name", f"is empty; a tree lock requires a prefix of 1 to {limits.name_bytes} bytes")
        check_name(name, limits, f"{at}name")
        if name in seen:
            raise invalid(f"{at}name", "is a duplicate; a request may name each lock only once")
        seen[name] = at
    for each in slots:
        check_at_most(f"{seen[each.name]}take", each.take, SLOTS_MAX)
        check_at_most(f"{seen[each.name]}slots", each.limit, SLOTS_MAX)


def check_convert(command: c.Convert, limits: Limits) -> None:
    check_token(command.token)
    _check_set(command.wants, command.slots, limits)
    check_request(command.request)


def check_take_over(command: c.TakeOver, limits: Limits) -> None:
    check_token(command.token)
    if not (command.ttl_ms or command.session):
        raise invalid("ttl_ms", "and session_id are both missing; a takeover requires one of them")
    if command.heir and not NAME.fullmatch(command.heir):
        raise invalid("heir", f"is not a valid identity: it must be {NAME_RULE}")
    _check_holder(command, limits)


def check_ask(command: c.Ask, limits: Limits) -> None:
    check_token(command.token)
    if command.name:
        check_name(command.name, limits)
    check_text("reason", command.reason, limits.reason_bytes, "reason_bytes")
    check_text("owner", command.owner, limits.owner_bytes, "owner_bytes")


def check_set_size(command: c.SetSize, limits: Limits) -> None:
    check_name(command.name, limits)
    check_at_most("size", command.size, SLOTS_MAX)
    check_request(command.request)


def check_prefix_page(command: c.ListHolds | c.ListSizes | c.ListPeriodicJobs | c.ListRuns, limits: Limits) -> None:
    check_text("prefix", command.prefix, limits.name_bytes, "name_bytes")
    check_text("after", command.after, limits.name_bytes, "name_bytes")
    check_page(command.limit, limits)


def check_list_runs(command: c.ListRuns, limits: Limits) -> None:
    if command.name and command.prefix:
        raise invalid("name", "cannot be combined with prefix; give one of them")
    if command.name or command.key:
        check_name(command.name, limits)
    check_text("key", command.key, RUN_KEY_BYTES_MAX)
    check_prefix_page(command, limits)


def check_forget_run(command: c.ForgetRun, limits: Limits) -> None:
    if command.is_prefix:
        check_text("prefix", command.name, limits.name_bytes, "name_bytes")
        check_text("after", command.after, limits.name_bytes, "name_bytes")
    else:
        check_name(command.name, limits)
    check_text("key", command.key, RUN_KEY_BYTES_MAX)
    check_text("owner", command.owner, limits.owner_bytes, "owner_bytes")
    check_request(command.request)


def check_declare_jobs(command: c.DeclareJobs, limits: Limits) -> None:
    if len(command.jobs) > DECLARATIONS_MAX:
        raise invalid("jobs", f"has {len(command.jobs)} jobs; the limit is {DECLARATIONS_MAX}")
    for index, job in enumerate(command.jobs):
        at = f"jobs[{index}]."
        check_name(job.name, limits, f"{at}name")
        for field in ("schedule", "due_unix_ms", "gap_ms"):
            if not getattr(job, field):
                raise invalid(f"{at}{field}", "is missing")
        check_text(f"{at}schedule", job.schedule, SCHEDULE_BYTES_MAX)
        check_at_most(f"{at}due_unix_ms", job.due_unix_ms, UNIX_MAX_MS)
        for field in ("due_in_ms", "gap_ms", "allowance_ms"):
            check_at_most(f"{at}{field}", getattr(job, field), RUN_KEEP_MAX_MS)


def check_keep_output(command: c.KeepOutput, limits: Limits) -> None:
    check_name(command.name, limits)
    for field in ("key", "attempt", "host"):
        if not getattr(command, field):
            raise invalid(field, "is missing")
    check_text("key", command.key, RUN_KEY_BYTES_MAX)
    check_text("host", command.host, HOST_BYTES_MAX)
    if (size := len(command.text.encode())) > OUTPUT_BYTES_MAX:
        raise invalid("text", f"has {size} bytes; the limit is {OUTPUT_BYTES_MAX}")


def check_cancel_run(command: c.CancelRun, limits: Limits) -> None:
    if not command.key:
        raise invalid("key", "is empty; ListRuns shows the keys of a lock's runs")
    check_text("key", command.key, RUN_KEY_BYTES_MAX)
    _check_intervention(command, limits, needs_reason=True)


def check_set_pause(command: c.SetPause, limits: Limits) -> None:
    check_at_most("duration_ms", command.duration_ms, RUN_KEEP_MAX_MS)
    _check_intervention(command, limits, needs_reason=command.duration_ms > 0)


def _check_intervention(command: c.CancelRun | c.SetPause, limits: Limits, *, needs_reason: bool) -> None:
    check_name(command.name, limits)
    if needs_reason and not command.reason.strip():
        raise invalid("reason", "is empty; it tells the callers who are turned away why")
    check_text("reason", command.reason, limits.reason_bytes, "reason_bytes")
    check_text("owner", command.owner, limits.owner_bytes, "owner_bytes")
    check_request(command.request)


def check_release(command: c.Release, limits: Limits) -> None:
    if command.reason or command.owner:
        check_text("reason", command.reason, limits.reason_bytes, "reason_bytes")
        check_text("owner", command.owner, limits.owner_bytes, "owner_bytes")
    check_request(command.request)
    if command.succeeded and command.force:
        raise invalid("succeeded", "cannot be combined with force; a broken hold never records a success")
    if command.unused and (command.succeeded or command.force or command.stop_ms):
        raise invalid("unused", "cannot be combined with succeeded, force or stop_ms; it says that no work was started")
    if command.lost and (command.succeeded or command.unused or command.force or command.stop_ms):
        raise invalid("lost", "cannot be combined with succeeded, unused, force or stop_ms; the hold ends as expired")
    if command.stop_ms:
        _check_stop(command)
    if command.force and not command.token:
        raise invalid("token", "is missing; force requires the fencing token of the hold to break")
    if command.session:
        if command.token:
            raise invalid("token", "cannot be combined with session_id; give one of them")
        if not command.agent:
            raise invalid("agent", "is missing; unlocking by session requires session_id, agent and name")
        check_text("agent", command.agent, AGENT_BYTES_MAX)
    elif not command.by_name:
        check_token(command.token)
    if command.name or not command.token:
        check_name(command.name, limits)


def _check_stop(command: c.Release) -> None:
    check_at_most("stop_ms", command.stop_ms, STOP_WAIT_MAX_MS)
    if command.succeeded:
        raise invalid("succeeded", "cannot be combined with stop_ms; work that is stopped never records a success")
    if not command.token:
        raise invalid("token", "is missing; stop_ms requires the fencing token of the hold")


def check_cancel(command: c.Cancel, _limits: Limits) -> None:
    check_key(command.key)


def check_renew(command: c.Renew, limits: Limits) -> None:
    check_token(command.token)
    if not command.failure and (command.failure_code or command.is_final):
        raise invalid("failure", "is missing; failure_code and is_final require it")
    if command.ttl_ms or not (command.finished or command.failure):
        check_ttl(command.ttl_ms, limits, may_be_zero=False)


def check_open_session(command: c.OpenSession, limits: Limits) -> None:
    check_ttl(command.ttl_ms, limits, may_be_zero=False)
    check_text("owner", command.owner, limits.owner_bytes, "owner_bytes")
    check_request(command.request)


def check_session(command: c.KeepAlive | c.CloseSession, _limits: Limits) -> None:
    if not command.session:
        raise invalid("session_id", "is missing; use the ID that OpenSession returned")


def check_named(command: c.IsLocked | c.GetOutput, limits: Limits) -> None:
    check_name(command.name, limits)


def check_get(command: c.Get, limits: Limits) -> None:
    check_name(command.name, limits)
    check_page(command.limit, limits)


def check_list(command: c.ListHolds, limits: Limits) -> None:
    check_prefix_page(command, limits)
    check_text("owner", command.owner, limits.owner_bytes, "owner_bytes")
    if command.token:
        check_token(command.token)
    if command.names_only and (command.token or command.with_waiters):
        raise invalid("names_only", "cannot be combined with with_waiters or token")


def check_token_of_name(command: c.CheckToken, limits: Limits) -> None:
    check_name(command.name, limits)
    check_token(command.token)


def check_create_credential(command: c.CreateCredential, limits: Limits) -> None:
    if not NAME.fullmatch(command.name):
        raise invalid("name", f"is not a valid identity: it must be {NAME_RULE}")
    if len(command.prefixes) > PREFIXES_MAX:
        raise invalid("prefixes", f"has {len(command.prefixes)}; the limit is {PREFIXES_MAX}")
    for index, prefix in enumerate(command.prefixes):
        check_name(prefix, limits, f"prefixes[{index}]")
    if len(command.sha256) != SHA256_BYTES:
        raise invalid("secret_sha256", f"has {len(command.sha256)} bytes; a SHA-256 has {SHA256_BYTES}")
    check_request(command.request)


def check_revoke_credential(command: c.RevokeCredential, _limits: Limits) -> None:
    if not command.id:
        raise invalid("token_id", "is missing; use the ID that CreateToken returned")


def check_change_member(command: c.ChangeMember, _limits: Limits) -> None:
    if not command.node:
        raise invalid("node_id", "is missing; use the node's id from cluster.yml")


def check_set_quota(command: c.SetQuota, limits: Limits) -> None:
    if bool(command.prefix) == bool(command.identity):
        problem = "are both set" if command.prefix else "are both empty"
        raise invalid("prefix and identity", f"{problem}; a quota requires exactly one of them")
    if command.identity and not NAME.fullmatch(command.identity):
        raise invalid("identity", f"is not valid: it must be {NAME_RULE}")
    check_text("prefix", command.prefix, limits.name_bytes, "name_bytes")
    if command.prefix and any(bound.counts is c.QuotaResource.SESSIONS for bound in command.bounds):
        raise invalid("sessions", "cannot be combined with prefix; sessions are limited by identity")
    check_request(command.request)


def check_list_credentials(command: c.ListCredentials, limits: Limits) -> None:
    check_page(command.limit, limits)


def check_register(command: c.Register, limits: Limits) -> None:
    if command.kind is c.RegistryKind.RESOURCE:
        check_name(command.name, limits)
    elif not command.name:
        raise invalid("name", f"is empty; it must have 1 to {limits.owner_bytes} bytes")
    else:
        check_text("name", command.name, limits.owner_bytes, "owner_bytes")


def check_unregister(command: c.Unregister, _limits: Limits) -> None:
    if not command.id:
        raise invalid("id", "is missing; use the ID that Register returned")


def check_list_registered(command: c.ListRegistered, limits: Limits) -> None:
    if command.name and command.id:
        raise invalid("id", "cannot be combined with name; give one of them")
    check_text("name", command.name, limits.name_bytes, "name_bytes")
    check_page(command.limit, limits)


# -- audit entries


class AuditEntry(NamedTuple):
    """Describes a finished command for the audit log."""

    event: str
    succeeded: bool
    fields: dict[str, object]
    """The command's details. A key `outcome` replaces the result that is logged by default."""


def _audit_break(command: c.Release, outcome: object) -> AuditEntry | None:
    """Describes a break. One that stops the holder first is logged when it begins, and when the caller sees it end."""
    fields: dict[str, object] = {"token": command.token, "reason": command.reason, "label": command.owner}
    if isinstance(outcome, o.Stopping):
        return AuditEntry("holder told to stop", True, fields) if outcome.is_new else None
    if isinstance(outcome, o.Confirmed | o.Unconfirmed):
        return AuditEntry("lock broken", True, fields | {"confirmed": isinstance(outcome, o.Confirmed)})
    if command.force:
        return AuditEntry("lock broken", isinstance(outcome, o.Released), fields)
    is_ordinary = isinstance(outcome, o.Released | o.NotHeld)  # nobody had to be told, so this is a plain release
    return None if is_ordinary else AuditEntry("holder told to stop", False, fields)


def _audit_create_credential(command: c.CreateCredential, outcome: object) -> AuditEntry:
    created = {"id": outcome.id} if isinstance(outcome, o.CredentialCreated) else {}
    fields = {**created, "name": command.name, "role": command.role.name.lower(), "prefixes": list(command.prefixes)}
    return AuditEntry("token created", bool(created), fields)


def _audit_revoke_credential(command: c.RevokeCredential, outcome: object) -> AuditEntry:
    return AuditEntry("token revoked", outcome == o.CredentialRevoked(found=True), {"id": command.id})


def _audit_change_member(command: c.ChangeMember, outcome: object) -> AuditEntry:
    event = "member removed" if command.part == REMOVED else "member added"
    if isinstance(outcome, o.MemberChanged) and outcome.refused:
        return AuditEntry(event, False, {"outcome": "refused", "node": command.node, "why": outcome.refused})
    return AuditEntry(event, outcome == o.MemberChanged(), {"node": command.node})


def _audit_set_quota(command: c.SetQuota, outcome: object) -> AuditEntry:
    fields: dict[str, object] = {"prefix": command.prefix} if command.prefix else {"caller": command.identity}
    fields |= {bound.counts.name.lower(): bound.most for bound in command.bounds}
    return AuditEntry("quota set" if command.bounds else "quota removed", isinstance(outcome, o.QuotaSet), fields)


def _audit_set_size(command: c.SetSize, outcome: object) -> AuditEntry:
    previous = {"previous_size": outcome.previous} if isinstance(outcome, o.SizeSet) else {}
    event = "semaphore size set" if command.size else "semaphore size removed"
    return AuditEntry(event, bool(previous), {"name": command.name, "size": command.size, **previous})


def _audit_forget_run(command: c.ForgetRun, outcome: object) -> AuditEntry:
    if command.is_prefix:
        counts = {"count": outcome.count, "kept": outcome.kept} if isinstance(outcome, o.RunsForgotten) else {}
        return AuditEntry("runs forgotten", bool(counts), {"prefix": command.name, **counts})
    event = "run forgotten" if command.key else "periodic job forgotten"
    fields: dict[str, object] = {"name": command.name, "key": command.key}
    if not isinstance(outcome, o.RunForgotten):
        return AuditEntry(event, False, fields)
    if outcome.run is None:
        fields["outcome"] = "not found"
    elif not outcome.forgotten:
        why = "it was cancelled" if command.key and outcome.run.cancelled else "another identity ran it"
        fields |= {"outcome": "refused", "why": "it is held" if outcome.run.is_held else why}
    return AuditEntry(event, outcome.forgotten, fields)


def _audit_cancel_run(command: c.CancelRun, outcome: object) -> AuditEntry | None:
    """Describes a cancellation. As for a break, the end of its holder's stop is logged when the caller sees it."""
    fields: dict[str, object] = {"name": command.name, "key": command.key}
    fields |= {"reason": command.reason, "label": command.owner}
    if not isinstance(outcome, o.RunCancelled):
        return AuditEntry("run cancelled", False, fields)
    run, hold = outcome.run, outcome.hold
    if isinstance(hold, o.Stopping) and not hold.is_new:
        return None
    if not isinstance(hold, o.NotHeld):
        fields["token"] = hold.token
    if isinstance(hold, o.Confirmed | o.Unconfirmed):
        return AuditEntry("lock broken", True, fields | {"confirmed": isinstance(hold, o.Confirmed)})
    if run is None:
        fields["outcome"] = "not found"
    elif run.succeeded:
        fields |= {"outcome": "refused", "why": "it has succeeded"}
    return AuditEntry("run cancelled", bool(run and run.cancelled), fields)


def _audit_set_pause(command: c.SetPause, outcome: object) -> AuditEntry:
    fields: dict[str, object] = {"name": command.name, "label": command.owner}
    if command.duration_ms:
        fields |= {"duration_ms": command.duration_ms, "reason": command.reason}
    if isinstance(outcome, o.PauseSet) and not outcome.is_changed:
        fields |= {"outcome": "refused", "why": "it is not paused"} if outcome.page.jobs else {"outcome": "not found"}
    is_changed = isinstance(outcome, o.PauseSet) and outcome.is_changed
    return AuditEntry("periodic job paused" if command.duration_ms else "periodic job resumed", is_changed, fields)


def _audit_ask(command: c.Ask, outcome: object) -> AuditEntry:
    fields = {"token": command.token, "reason": command.reason, "label": command.owner}
    return AuditEntry("holder asked", isinstance(outcome, o.HoldAsked), fields)


def _audit_take_over(command: c.TakeOver, outcome: object) -> AuditEntry | None:
    """Describes a takeover that names an heir, because it gives another identity a right to the hold."""
    if not command.heir:
        return None
    ticket = {"ticket": outcome.token} if isinstance(outcome, o.Granted) else {}
    return AuditEntry("heir named", bool(ticket), {"token": command.token, "heir": command.heir, **ticket})


# -- the table


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """Describes how one kind of command is validated, authorized, limited and audited."""

    check: Callable[[Any, Limits], None]
    """The function that validates the command's fields, and raises Refused if one is invalid."""
    role: Role
    """The lowest role that may send the command."""
    names: Callable[[Any, State], Iterable[str]] = lambda _command, _state: ()
    """The function that returns the lock names that must lie within the caller's prefixes."""
    unrestricted_only: bool = False
    """True if the command requires a caller that is not restricted to prefixes."""
    is_read_only: bool = False
    """True if the command changes nothing, so that a timeout leaves no doubt about its effect."""
    has_priority: bool = False
    """True if the command releases or keeps alive what a caller has. It then gets extra capacity under load."""
    is_recorded: bool = False
    """True if the command leaves a request record in the state."""
    frees: Callable[[Any, State], bool] = lambda _command, _state: False
    """The function that tells whether the command removes a row that this node has. A full node then accepts it."""
    may_use_reserve: Callable[[Any, State], bool] = lambda _command, _state: False
    """The function that tells whether the command helps a holder to finish, and adds no lock (see limits/memory.py)."""
    by_token: bool = False
    """True if a caller with prefixes is authorized by the locks of the hold whose fencing token it gives."""
    audit: Callable[[Any, object], AuditEntry | None] | None = None
    """The function that describes the command and its outcome for the audit log, or None if it is not audited."""
    version: int = 0
    """The machine version that must be in force, if the command is newer than BASELINE."""


def _named(command: Any, _state: State) -> Iterable[str]:
    return (command.name,)


def _wanted(command: c.Acquire | c.Convert, _state: State) -> Iterable[str]:
    return [name for name, _ in command.wants]


def _listed(command: c.ListHolds, _state: State) -> Iterable[str]:
    return (command.prefix,) if command.prefix or not command.token else ()


def _to_break(command: c.Release, state: State) -> Iterable[str]:
    """Returns the lock names that a forced release affects, which are all the names of the fencing token's hold."""
    hold = state.holds.get(command.token)
    names = [name for name, _ in hold.wants] if hold else []
    return [command.name, *names] if command.name else names


def _to_take_over(command: c.TakeOver, state: State) -> Iterable[str]:
    """Returns all names of the hold, if the caller is its holder or heir. Anyone else is told that it is not held."""
    hold = state.holds.get(command.token)
    if hold is None or command.request.key.caller not in (hold.key.caller, hold.heir):
        return ()
    return [name for name, _ in hold.wants]


def _to_ask(command: c.Ask, _state: State) -> Iterable[str]:
    return (command.name,) if command.name else ()


def _of_entry(command: c.Register | c.ListRegistered, _state: State) -> Iterable[str]:
    """Returns the lock name of a resource entry. A client entry is only an owner label, so prefixes do
    not apply to it.
    """
    return (command.name,) if command.name and command.kind is c.RegistryKind.RESOURCE else ()


def _to_unregister(command: c.Unregister, state: State) -> Iterable[str]:
    entry = state.registry.get(command.id)
    return (entry.name,) if entry and entry.kind is command.kind is c.RegistryKind.RESOURCE else ()


def _releases_a_hold(command: c.Release, state: State) -> bool:
    tokens = (command.token,) if command.token else state.lock(command.name).holders
    holds = [state.holds[token] for token in tokens if token in state.holds]
    if command.stop_ms and any(hold.stop for hold in holds):
        return False  # it would only add a record, which lasts as long as the hold
    return any(command.force or hold.key.caller == command.request.key.caller for hold in holds)


def _adds_no_lock(command: c.Convert, state: State) -> bool:
    hold = state.holds.get(command.token)
    return hold is not None and len(command.wants) <= len(hold.wants)


def _always(_command: c.Command, _state: State) -> bool:
    return True


_READING = partial(Rule, role=Role.READ, is_read_only=True)
_GIVING_UP = partial(Rule, role=Role.LOCK, has_priority=True, is_recorded=True, may_use_reserve=_always)
_OPERATOR = partial(Rule, role=Role.ADMIN, unrestricted_only=True)
_INTERVENING = partial(
    Rule, role=Role.ADMIN, names=_named, has_priority=True, is_recorded=True, may_use_reserve=_always
)
_PREFIX_PAGE = _READING(check=check_prefix_page, names=lambda command, _state: (command.prefix,))

RULES: Mapping[type, Rule] = {
    c.Acquire: Rule(check=check_acquire, role=Role.LOCK, names=_wanted, is_recorded=True),
    c.Release: _GIVING_UP(check=check_release, frees=_releases_a_hold),
    c.Cancel: _GIVING_UP(check=check_cancel, frees=lambda command, state: command.key in state.records),
    c.Renew: Rule(check=check_renew, role=Role.LOCK, has_priority=True),
    c.Convert: Rule(
        check=check_convert, role=Role.LOCK, names=_wanted, is_recorded=True, may_use_reserve=_adds_no_lock
    ),
    c.TakeOver: Rule(
        check=check_take_over,
        role=Role.LOCK,
        names=_to_take_over,
        by_token=True,
        is_recorded=True,
        may_use_reserve=_always,
        audit=_audit_take_over,
    ),
    c.Ask: Rule(check=check_ask, role=Role.LOCK, names=_to_ask, by_token=True, audit=_audit_ask),
    c.SetSize: Rule(
        check=check_set_size,
        role=Role.ADMIN,
        names=_named,
        has_priority=True,
        is_recorded=True,
        frees=lambda command, state: not command.size and command.name in state.sizes,
        audit=_audit_set_size,
    ),
    c.OpenSession: Rule(check=check_open_session, role=Role.LOCK, is_recorded=True),
    c.KeepAlive: Rule(check=check_session, role=Role.LOCK, has_priority=True),
    c.CloseSession: Rule(check=check_session, role=Role.LOCK, has_priority=True),
    c.IsLocked: _READING(check=check_named, names=_named),
    c.Get: _READING(check=check_get, names=_named),
    c.ListHolds: _READING(check=check_list, names=_listed),
    c.CheckToken: _READING(check=check_token_of_name, names=_named),
    c.ListSizes: _PREFIX_PAGE,
    c.ListRuns: _READING(check=check_list_runs, names=lambda command, _state: (command.name or command.prefix,)),
    c.ListPeriodicJobs: _PREFIX_PAGE,
    c.ForgetRun: Rule(
        check=check_forget_run,
        role=Role.LOCK,
        names=_named,
        is_recorded=True,
        frees=lambda command, state: can_forget(state, command),
        audit=_audit_forget_run,
    ),
    c.CancelRun: _INTERVENING(check=check_cancel_run, audit=_audit_cancel_run),
    c.SetPause: _INTERVENING(check=check_set_pause, audit=_audit_set_pause),
    c.DeclareJobs: Rule(
        check=check_declare_jobs, role=Role.LOCK, names=lambda command, _state: [job.name for job in command.jobs]
    ),
    c.KeepOutput: Rule(check=check_keep_output, role=Role.LOCK, names=_named, version=OUTPUTS),
    c.GetOutput: Rule(check=check_named, role=Role.LOCK, names=_named, is_read_only=True, version=OUTPUTS),
    c.Register: Rule(check=check_register, role=Role.LOCK, names=_of_entry),
    c.Unregister: Rule(check=check_unregister, role=Role.LOCK, names=_to_unregister),
    c.ListRegistered: _READING(check=check_list_registered, names=_of_entry),
    c.CreateCredential: _OPERATOR(check=check_create_credential, is_recorded=True, audit=_audit_create_credential),
    c.RevokeCredential: _OPERATOR(check=check_revoke_credential, has_priority=True, audit=_audit_revoke_credential),
    c.ChangeMember: _OPERATOR(check=check_change_member, has_priority=True, audit=_audit_change_member),
    c.SetQuota: _OPERATOR(check=check_set_quota, has_priority=True, is_recorded=True, audit=_audit_set_quota),
    c.ListQuotas: _READING(check=lambda _command, _limits: None),
    c.ListCredentials: _OPERATOR(check=check_list_credentials, is_read_only=True),
}

BREAK = replace(RULES[c.Release], role=Role.ADMIN, names=_to_break, by_token=True, audit=_audit_break)
"""The rule for a Release with `force`, which can break another caller's hold."""

STOP = replace(RULES[c.Release], audit=_audit_break)
"""The rule for a Release with `stop_ms` but without `force`, which can break only the caller's own hold."""


_NODE_COMMAND = _OPERATOR(check=lambda _command, _limits: None)


def rule_of(command: c.Command) -> Rule:
    """Returns the rule for a command. A command that only nodes propose requires an unrestricted admin."""
    if type(command) is c.Release and (command.force or command.stop_ms):
        return BREAK if command.force else STOP
    return RULES.get(type(command), _NODE_COMMAND)
