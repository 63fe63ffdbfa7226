"""Checks that a cluster works on the data that an earlier release stored."""

from typing import Any

from lockd_client._operator import backup
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility import rich
from tests.compatibility.wire import Wire, deadlines
from tests.support.backups import read
from tests.support.cluster import Cluster


def gives_a_valid_backup(cluster: Cluster, id: int) -> None:
    with cluster.client(id) as client:
        assert read(b"".join(part.data for part in backup(client))).state.holds


def requests_still_act_once(wire: Wire, found: dict[str, Any]) -> None:
    for each in found["repeated"]:
        assert rich.repeat(wire, each["method"], each["request"]) == each["answer"], each["request"]


def leases_go_on(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that the leases end no earlier than the released node reported, and that they can be renewed."""
    ends = deadlines(wire)
    assert {token: ends[token] >= end for token, end in found["deadlines"].items()} == dict.fromkeys(ends, True)
    leased = [each for each in found["state"]["holders"] if "ttl_ms" in each]
    of_their_own = {int(each["token"]) for each in leased if "session_id" not in each and "stopping" not in each}
    for token in of_their_own:
        assert wire.ask("Renew", token=token, ttl_ms=rich.HOURS_MS).outcome == pb.RENEWED
    for session in found["open_sessions"]:
        assert wire.ask("KeepAlive", session_id=session).lease_remaining_ms == rich.HOURS_MS


def tokens_rise(wire: Wire, found: dict[str, Any]) -> None:
    assert not wire.ask("Lock", name=rich.DELAYED).acquired, "the lock delay has ended early"
    assert wire.ask("Lock", name=rich.FREE).token > found["highest_token"]


def queues_move_on(wire: Wire) -> None:
    """Asserts that the stored holds can be released, and that the next waiter then gets each lock."""

    def holders(name: str) -> list[tuple[str, str]]:
        return [(holder.owner, holder.agent) for holder in wire.ask("Get", name=name).holders]

    first, second = (wire.ask("Get", name=name).holders[0] for name in ("session/once", "session/shared"))
    for count in (2, 1, 0):
        answer = wire.ask("Unlock", name="session/re-entrant", session_id=first.session_id, agent="thread 1")
        assert (answer.released, answer.count) == (True, count)
    assert holders("session/re-entrant") == [("second", "thread 2")]
    wire.ask("CloseSession", session_id=second.session_id)
    assert holders("session/re-entrant") == [("first", "thread 3")]
    assert holders("session/shared") == []
    assert wire.ask_by_name("Unlock", rich.BY_NAME).success
    (held,) = wire.ask("Get", name="held/for ever").holders
    assert wire.ask("Unlock", token=held.token).released


def modes_still_work(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that stored semaphores, trees, conversions, asks and tickets work, if the release had them."""
    if not (tokens := found.get("modes")):
        return

    def holders(name: str) -> list[tuple[str, list[int]]]:
        return [(holder.agent, list(holder.held_slots)) for holder in wire.ask("Get", name=name).holders]

    assert not wire.ask("Lock", name="modes/db/b", mode=pb.SHARED).acquired
    assert [wire.ask("Lock", name="modes/pool", mode=pb.SLOTS, slots=2).acquired for _ in range(2)] == [True, False]
    assert wire.ask("Lock", name="modes/unused", mode=pb.SLOTS, take=3).outcome == pb.TOO_FEW_SLOTS
    assert holders("modes/gpu") == [("", [1, 2])]
    for hold in ("slots", "freeze", "shared_tree"):
        assert wire.ask("Unlock", token=tokens[hold]).released
    assert holders("modes/gpu") == [("trainer", [0, 1, 2])]
    assert holders("modes/db/a") == [("writer", [])]
    assert holders("modes/files/a") == [("mover", [])]

    check = wire.ask("CheckToken", name="modes/index", token=tokens["converted"])
    assert (check.is_current, check.wanted, check.asked.reason) == (True, True, "deploy")
    assert wire.ask("Convert", token=tokens["converted"], wants=[pb.Want(name="modes/index", mode=pb.SHARED)]).acquired
    assert ("reader", []) in holders("modes/index")
    assert wire.ask("CheckToken", name="stored/ticket", token=tokens["ticket"]).is_current


def holds_stay_in_use(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that stored holds in use are not tickets, and that agents span sessions, if the release had both."""
    if not (tokens := found.get("in_use")):
        return
    assert not wire.ask("TakeOver", token=tokens["right"], ttl_ms=rich.HOURS_MS).acquired
    closing_the_cycle = wire.ask("Lock", name="in use/left", agent="right", global_agent=True, wait_ms=-1)
    assert closing_the_cycle.outcome == pb.DEADLOCK

    assert wire.ask("Unlock", token=tokens["right"]).released
    (successor,) = wire.ask("Get", name="in use/right").holders
    assert (successor.agent, successor.in_use) == ("left", True)
    assert not wire.ask("TakeOver", token=successor.token, ttl_ms=rich.HOURS_MS).acquired
    assert wire.ask("TakeOver", token=successor.token, ttl_ms=rich.HOURS_MS, by_holder=True).acquired


def runs_go_on(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that stored run records, held runs and periodic jobs still take effect, if the release had them."""
    if tokens := found.get("runs"):
        _records_decide_what_runs(wire, tokens)
        _held_run_can_succeed(wire, tokens)
        _periodic_jobs_go_on(wire, tokens)


def _start_run(wire: Wire, name: str, key: str, **fields: Any) -> Any:
    return wire.ask("Lock", name=name, mode=pb.ONCE, key=key, **fields)


def _records_decide_what_runs(wire: Wire, tokens: dict[str, int]) -> None:
    done = _start_run(wire, "runs/index", rich.DONE_KEY)
    assert (done.outcome, done.run.token, done.run.attempts, done.run.owner) == (pb.DONE, tokens["done"], 2, "ann")
    refused = _start_run(wire, "runs/index", "broken", max_attempts=2)
    assert (refused.outcome, refused.run.token) == (pb.ATTEMPTS_EXHAUSTED, tokens["failed"])
    assert wire.ask("ForgetRun", name="runs/index", key=rich.DONE_KEY).forgotten
    for key, attempt in (("broken", 3), ("forgotten", 1), (rich.DONE_KEY, 1)):
        again = _start_run(wire, "runs/index", key)
        assert (again.acquired, again.run.attempts) == (True, attempt), key
        assert wire.ask("Unlock", token=again.token).released


def _held_run_can_succeed(wire: Wire, tokens: dict[str, int]) -> None:
    """Asserts that the success dismisses the waiter with the same key, and that the other waiter then gets the lock."""

    def holders_and_waiters() -> tuple[list[tuple[str, int]], list[str]]:
        lock = wire.ask("Get", name="runs/build")
        return [(each.key, each.run_attempt) for each in lock.holders], [each.key for each in lock.waiters]

    assert holders_and_waiters() == ([("v1", 2)], ["v1", "v2"])
    assert not wire.ask("ForgetRun", name="runs/build", key="v1").forgotten
    run = wire.ask("Unlock", token=tokens["held"], succeeded=True).run
    assert (run.key, run.succeeded, run.attempts, run.token) == ("v1", True, 2, tokens["held"])
    assert holders_and_waiters() == ([("v2", 1)], [])
    assert _start_run(wire, "runs/build", "v1").outcome == pb.DONE


def _periodic_jobs_go_on(wire: Wire, tokens: dict[str, int]) -> None:
    def jobs() -> dict[str, tuple[int, int]]:
        """Returns the fencing tokens of each job's last attempt and last success."""
        listed = wire.ask("ListPeriodicJobs", prefix="runs/").jobs
        return {job.name: (job.last_attempt.token, job.last_success.token) for job in listed}

    held = tokens["job_held"]
    assert jobs() == {"runs/backup": (tokens["job_failed"], tokens["job_done"]), "runs/report": (held, 0)}
    stored = wire.ask("ListPeriodicJobs", prefix="runs/").jobs
    assert [(job.failed, job.overdue) for job in stored] == [(True, False), (False, False)]
    assert [job.due_unix_ms - job.last_attempt.began_unix_ms for job in stored] == [rich.DAY_MS, 7 * rich.DAY_MS]
    for name in ("runs/backup", "runs/retired"):
        assert _start_run(wire, name, "2026-03-28/1d", period_ms=rich.DAY_MS).outcome == pb.DONE
    retry = _start_run(wire, "runs/backup", "2026-03-29/1d", period_ms=rich.DAY_MS)
    assert retry.run.attempts == 2
    for token in (retry.token, held):
        assert wire.ask("Unlock", token=token, succeeded=True).run.succeeded
    assert jobs() == {"runs/backup": (retry.token, retry.token), "runs/report": (held, held)}


def stops_go_on(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that stored holders are still told to stop, and can confirm it, if the release had stops."""
    if not (stops := found.get("stops")):
        return

    def outcome_of_break(hold: str) -> dict[str, Any]:
        """Repeats the recorded request that told this hold to stop."""
        requests = [each["request"] for each in found["repeated"] if "stop_ms" in each["request"]]
        (request,) = [each for each in requests if int(each["token"]) == stops[hold]]
        return rich.repeat(wire, "Unlock", request)

    assert list(wire.ask("KeepAlive", session_id=stops["session"]).taken) == [stops["in_session"]]
    assert wire.ask("Renew", token=stops["stopping"], ttl_ms=rich.HOURS_MS).outcome == pb.NOT_HELD
    assert [outcome_of_break(hold).get("confirmed", False) for hold in ("confirmed", "unconfirmed")] == [True, False]
    assert wire.ask("Unlock", token=stops["stopping"], request=rich.holders_request(wire, 6)).released
    assert outcome_of_break("stopping")["confirmed"]
    assert [holder.agent for holder in wire.ask("Get", name="stops/stopping").holders] == ["successor"]


def schedules_go_on(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that a stored job keeps its schedule and can undo an unused grant, if the release had schedules."""
    if not (tokens := found.get("schedules")):
        return
    (job,) = wire.ask("ListPeriodicJobs", prefix="cron/").jobs
    assert (job.schedule, job.failed, job.overdue) == (rich.SCHEDULE, True, False)
    assert (job.due_unix_ms, job.overdue_unix_ms) == (rich.DUE_UNIX_MS, rich.DUE_UNIX_MS + rich.ALLOWANCE_MS)
    assert (job.last_success.token, job.last_attempt.token) == (tokens["done"], tokens["retrying"])

    assert wire.ask("Unlock", token=tokens["retrying"], unused=True).released
    runs = {run.key: run for run in wire.ask("ListRuns", prefix="cron/").runs}
    assert (runs["tuesday"].attempts, runs["tuesday"].token) == (1, tokens["failed"])
    assert (runs["wednesday"].held, runs["wednesday"].schedule) == (True, rich.SCHEDULE)
    (finished,) = wire.ask("Get", name="cron/finished").holders
    assert (finished.token, finished.in_use) == (tokens["finished"], False)


def failures_stay_final(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that a stored final failure is not repeated, and that runs still overlap, if the release had both."""
    if not found.get("failures"):
        return
    runs = {run.key: run for run in wire.ask("ListRuns", prefix="overlap/").runs}
    assert runs["failed"].failure == pb.FAILURE_EXIT_CODE
    assert runs["failed"].failure_code == 3
    request: dict[str, Any] = {"name": "overlap/mail", "mode": pb.ONCE, "ttl_ms": rich.HOURS_MS, "overlap": True}
    assert wire.ask("Lock", key="failed", **request).outcome == pb.ATTEMPTS_EXHAUSTED
    assert not wire.ask("Lock", key="second", **request).acquired
    assert wire.ask("Lock", key="third", **request).acquired


def interventions_stay_in_force(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that stored cancellations and pauses still hold work back, if the release had them."""
    if not (tokens := found.get("interventions")):
        return
    assert wire.ask("Unlock", token=tokens["stopping"], request=rich.holders_request(wire, 8)).released
    for key in ("failed", "running"):
        refused = _start_run(wire, "admin/load", key)
        assert refused.outcome == pb.ATTEMPTS_EXHAUSTED
        assert refused.run.cancelled.by == "bob"

    def starts(name: str, key: str) -> bool:
        return bool(_start_run(wire, name, key, **rich.PAUSED_JOBS[name]).acquired)

    assert starts("admin/resumed", "after")
    for name in ("admin/cron", "admin/every"):
        (job,) = wire.ask("ListPeriodicJobs", prefix=name).jobs
        assert job.pause.until_unix_ms > job.pause.since_unix_ms + 29 * rich.DAY_MS
        assert not starts(name, "during")
        assert wire.ask("ResumeJob", name=name).resumed
        assert starts(name, "after")
    assert not starts("admin/cron", "skipped")


def declarations_stay_known(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that stored jobs keep the schedules that were declared for them, if the release had declarations."""
    if not (tokens := found.get("declarations")):
        return
    edited, new, paused = wire.ask("ListPeriodicJobs", prefix="declared/").jobs
    assert edited.schedule == rich.EDITED_SCHEDULE
    assert edited.last_success.schedule == rich.SCHEDULE
    assert new.schedule == rich.SCHEDULE
    assert new.last_attempt.state == pb.RUN_NOT_YET_RUN
    assert new.due_unix_ms == rich.DUE_UNIX_MS
    assert paused.paused
    assert wire.ask("Unlock", token=tokens["during_pause"], succeeded=True).run.succeeded
    assert _start_run(wire, "declared/undone", "k").acquired


def outputs_stay_kept(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that stored jobs keep their latest failure and its output, if the release kept those."""
    for name, text in found.get("outputs", {}).items():
        (job,) = wire.ask("ListPeriodicJobs", prefix=name).jobs
        assert job.last_failure.key == "failed"
        assert job.usual_duration_ms
        assert wire.ask("GetOutput", name=name).output.text == text
