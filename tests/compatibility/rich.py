"""Fills a node with every kind of state that it can store, and records the replies that a later version must repeat.

The leases last for hours of cluster time, which does not advance while no node runs.
"""

import hashlib
from typing import Any

from google.protobuf.json_format import MessageToDict, ParseDict
from google.protobuf.message import Message

from lockd.machine.versions import CLAIMS, DECLARATIONS, HOLDERS, INTERVENTIONS, OUTPUTS, RUNS, SCHEDULES, STOPS
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility.wire import CALL_S, Wire, knows, plain
from tests.support.eventually import eventually

HOURS_MS = 12 * 3_600_000
DAY_MS = 24 * 3_600_000
NOT_AFTER_MS = 240_000
DELAY_MS = 60_000

URI = "https://example.org/Bücher/東京?from=a%20b&to=ж#§1"
DELAYED = "after/a break"
BY_NAME = "as the Go lockd does"
FREE = "never locked"
DONE_KEY = "sha256:9f86 für 東京"
SCHEDULE = "30 2 * * 1-5"
DUE_UNIX_MS = 4_102_444_800_000
EDITED_SCHEDULE = "0 4 1 * *"
ALLOWANCE_MS = 3_600_000
PAUSED_JOBS: dict[str, dict[str, Any]] = {
    "admin/cron": {"schedule": SCHEDULE, "due_in_ms": DAY_MS, "due_unix_ms": DUE_UNIX_MS},
    "admin/every": {"period_ms": DAY_MS},
    "admin/resumed": {"period_ms": DAY_MS},
}
"""The jobs that are paused, with the fields that schedule their runs. The last one is then resumed."""
SECRET, REVOKED = ("lockd_" + 3 * word for word in ("a-stored-token", "a-revoked-token"))
"""The secrets of two access tokens that are created if the cluster uses tokens. The second is then revoked."""


class Filling:
    """Sends requests to a node. `repeatable` collects the answered requests that had IDs, and `parked` the calls that
    still wait.
    """

    def __init__(self, wire: Wire) -> None:
        self.wire = wire
        self.repeatable: list[tuple[str, Message]] = []
        self.parked: list[Any] = []
        self._sequence = 0

    def ask(self, method: str, /, **fields: Any) -> Any:
        request = getattr(pb, f"{method}Request")(**fields, request=self._id())
        self.repeatable.append((method, request))
        return self.wire.ask(method, request)

    def _id(self) -> pb.RequestId:
        """Returns a new request ID, alternating between the two forms that the protocol allows."""
        self._sequence += 1
        until = self.wire.ask("Status").clock_ms + NOT_AFTER_MS
        if self._sequence % 2:
            return pb.RequestId(id=b"request %d" % self._sequence, not_after_ms=until)
        return pb.RequestId(client=b"a client's bytes", sequence=self._sequence, answered_below=1, not_after_ms=until)

    def lock(self, *names: str, shared: tuple[str, ...] = (), **fields: Any) -> int:
        """Takes a set of locks, and returns the fencing token."""
        wants = [pb.Want(name=name) for name in names] + [pb.Want(name=name, mode=pb.SHARED) for name in shared]
        answer = self.ask("Lock", wants=wants, **fields)
        assert answer.acquired, answer
        return int(answer.token)

    def wait(self, name: str, /, **fields: Any) -> None:
        """Queues a request for a held lock, and returns once it is in the queue. The call stays open until the node
        stops.
        """
        before = self.wire.ask("Get", name=name).waiters_count
        request = pb.LockRequest(name=name, wait_ms=-1, request=self._id(), **fields)
        self.parked.append(self.wire.method("Lock").future(request, metadata=self.wire.metadata, timeout=10 * CALL_S))
        eventually(lambda: self.wire.ask("Get", name=name).waiters_count > before)


def fill(wire: Wire) -> dict[str, Any]:
    """Creates state of every kind. Returns, in JSON form, the open sessions and the replies to repeated requests."""
    filling = Filling(wire)
    ask, lock, wait = filling.ask, filling.lock, filling.wait

    lock("held/for ever", owner="ann@host:1", reason="no ttl: held until it is unlocked")
    lock(URI, ttl_ms=HOURS_MS, owner="Żółw 🐢", reason="名前", metadata={"job": "42", "schlüssel": "wert"})
    for reader in ("r1", "r2", "r3"):
        lock(shared=("shared/by three",), ttl_ms=HOURS_MS, owner=reader)
    lock("set/a", "set/b", shared=("set/c",), ttl_ms=HOURS_MS, owner="a set", lock_delay_ms=DELAY_MS)

    first, second = (ask("OpenSession", ttl_ms=HOURS_MS, owner=owner).session_id for owner in ("first", "second"))
    for _ in range(3):
        lock("session/re-entrant", session_id=first, agent="thread 1", reentrant=True, owner="first")
    lock("session/once", session_id=first, agent="thread 2", owner="first")
    lock(shared=("session/shared",), session_id=second, agent="thread 1", owner="second")
    wait("session/re-entrant", session_id=second, agent="thread 2", owner="second", reason="its turn comes first")
    wait("session/re-entrant", session_id=first, agent="thread 3", owner="first", reason="and then this")
    wait("held/for ever", session_id=second, agent="thread 3", mode=pb.SHARED, metadata={"waits": "for ever"})

    released = lock("released/before")
    ask("Unlock", token=released)
    broken = lock(DELAYED, ttl_ms=HOURS_MS, lock_delay_ms=DELAY_MS)
    ask("Unlock", token=broken, force=True, reason="its host is gone", owner="an admin")
    assert wire.ask_by_name("Lock", BY_NAME).success

    for kind, name in ((pb.CLIENT, "ann"), (pb.CLIENT, "removed"), (pb.RESOURCE, URI), (pb.CLIENT, "Żółw 🐢")):
        wire.ask("Register", kind=kind, name=name)
    (removed,) = wire.ask("ListRegistered", kind=pb.CLIENT, name="removed").entries
    assert wire.ask("Unregister", kind=pb.CLIENT, id=removed.id).removed
    if wire.metadata:
        ask("CreateToken", name="stored", role=pb.LOCK, prefixes=["stored/", "https://"], secret_sha256=_hash(SECRET))
        gone = ask("CreateToken", name="revoked", role=pb.READ, secret_sha256=_hash(REVOKED))
        assert wire.ask("RevokeToken", token_id=gone.token_id).revoked

    if knows(wire, "ListQuotas"):
        ask("SetQuota", prefix="shared/", holds=3, waiters=7)
        if wire.metadata:
            ask("SetQuota", identity="stored", sessions=0)

    features: dict[str, Any] = {"modes": _fill_modes(filling)} if knows(wire, "ListSizes") else {}
    version = wire.ask("Status").version_in_force
    if version >= HOLDERS:
        features["in_use"] = _fill_holds_in_use(filling)
    if version >= RUNS:
        features["runs"] = _fill_runs(filling)
    if version >= STOPS:
        features["stops"] = _fill_stops(filling)
    if version >= SCHEDULES:
        features["schedules"] = _fill_schedules(filling)
    if version >= CLAIMS:
        features["failures"] = _fill_failures(filling)
    if version >= INTERVENTIONS:
        features["interventions"] = _fill_interventions(filling)
    if version >= DECLARATIONS:
        features["declarations"] = _fill_declarations(filling)
    if version >= OUTPUTS:
        features["outputs"] = _fill_outputs(filling)
    return features | {
        "open_sessions": [first, second],
        "repeated": [
            {"method": method, "request": as_json(request), "answer": plain(wire.ask(method, request))}
            for method, request in filling.repeatable
        ],
    }


def _fill_modes(filling: Filling) -> dict[str, int]:
    """Creates the state of machine version 6, and returns the fencing tokens of its holds."""
    wire, wait = filling.wire, filling.wait
    session = filling.ask("OpenSession", ttl_ms=HOURS_MS, owner="waiters").session_id

    def grant(method: str, **fields: Any) -> int:
        answer = filling.ask(method, **fields)
        assert answer.acquired, answer
        return int(answer.token)

    def lock(name: str, **fields: Any) -> int:
        return grant("Lock", name=name, ttl_ms=HOURS_MS, owner="ann", **fields)

    filling.ask("SetSize", name="modes/gpu", size=4)
    filling.ask("SetSize", name="modes/unused", size=2)
    first_slot = lock("modes/gpu", mode=pb.SLOTS)
    reader, sender = lock("modes/index", mode=pb.SHARED), lock("stored/ticket")
    tokens = {
        "slots": lock("modes/gpu", mode=pb.SLOTS, take=2),
        "pool": lock("modes/pool", mode=pb.SLOTS, slots=2),
        "freeze": grant("Lock", name="modes/db/", mode=pb.EXCLUSIVE_TREE, owner="ops", reason="disk swap"),
        "shared_tree": lock("modes/files/", mode=pb.SHARED_TREE),
        "converted": grant("Convert", token=reader, wants=[pb.Want(name="modes/index")]),
        "ticket": grant("TakeOver", token=sender, ttl_ms=HOURS_MS, owner="ann", heir="stored" if wire.metadata else ""),
    }
    for token in (first_slot, tokens["converted"]):
        assert wire.ask("Ask", token=token, reason="deploy", owner="bob").outcome == pb.ASKED
    filling.ask("Unlock", token=first_slot)  # This leaves a gap before the held slots.
    filling.ask("Unlock", token=lock("modes/thawed/", mode=pb.EXCLUSIVE_TREE))
    wait("modes/gpu", mode=pb.SLOTS, take=3, session_id=session, agent="trainer")
    wait("modes/db/a", session_id=session, agent="writer")
    wait("modes/files/", mode=pb.EXCLUSIVE_TREE, session_id=session, agent="mover")
    wait("modes/index", mode=pb.SHARED, session_id=session, agent="reader")
    return tokens


def _fill_holds_in_use(filling: Filling) -> dict[str, int]:
    """Creates the state of machine version 7, and returns the fencing tokens of its holds.

    The agent "left" holds a lock in one session and waits in another, for a lock that the agent "right" holds.
    """
    first, second = (filling.ask("OpenSession", ttl_ms=HOURS_MS, owner="agents").session_id for _ in range(2))
    marks: dict[str, Any] = {"in_use": True, "global_agent": True}
    tokens = {
        "left": filling.lock("in use/left", session_id=first, agent="left", **marks),
        "right": filling.lock("in use/right", ttl_ms=HOURS_MS, agent="right", **marks),
    }
    filling.wait("in use/right", session_id=second, agent="left", **marks)
    return tokens


def _fill_runs(filling: Filling) -> dict[str, int]:
    """Creates the state of machine version 8, and returns the fencing tokens of the runs' last attempts."""
    session = filling.ask("OpenSession", ttl_ms=HOURS_MS, owner="builders").session_id

    def begin(name: str, key: str, **fields: Any) -> int:
        answer = filling.ask("Lock", name=name, mode=pb.ONCE, key=key, owner="ann", in_use=True, **fields)
        assert answer.acquired, answer
        return int(answer.token)

    def attempt(name: str, key: str, *, succeeds: bool, **fields: Any) -> int:
        token = begin(name, key, ttl_ms=HOURS_MS, **fields)
        assert filling.ask("Unlock", token=token, succeeded=succeeds).released
        return token

    for name, key in (("runs/index", DONE_KEY), ("runs/index", "broken"), ("runs/build", "v1")):
        attempt(name, key, succeeds=False)
    tokens = {
        "done": attempt("runs/index", DONE_KEY, succeeds=True, keep_ms=90 * DAY_MS),
        "failed": attempt("runs/index", "broken", succeeds=False),
        "held": begin("runs/build", "v1", session_id=session, agent="builder"),
        "job_done": attempt("runs/backup", "2026-03-28/1d", succeeds=True, period_ms=DAY_MS),
        "job_failed": attempt("runs/backup", "2026-03-29/1d", succeeds=False, period_ms=DAY_MS),
        "job_held": begin("runs/report", "2026-03-23/7d", ttl_ms=HOURS_MS, period_ms=7 * DAY_MS),
    }
    for key in ("v1", "v2"):  # The second waiter reserves a record, which is stored but not listed.
        filling.wait("runs/build", mode=pb.ONCE, key=key, session_id=session, agent=f"waits for {key}")

    attempt("runs/index", "forgotten", succeeds=True)
    attempt("runs/retired", "2026-03-28/1d", succeeds=True, period_ms=DAY_MS)
    assert filling.ask("ForgetRun", name="runs/index", key="forgotten").forgotten
    assert filling.ask("ForgetRun", name="runs/retired", job=True).forgotten
    assert filling.ask("Lock", name="runs/index", mode=pb.ONCE, key=DONE_KEY).outcome == pb.DONE
    filling.ask("SetQuota", prefix="runs/", runs=20)
    return tokens


def holders_request(wire: Wire, sequence: int) -> pb.RequestId:
    """Returns a request ID of the client that has the holds under stops/. Only that client can confirm a stop."""
    until = wire.ask("Status").clock_ms + NOT_AFTER_MS
    return pb.RequestId(client=b"a holder's bytes", sequence=sequence, not_after_ms=until)


def _fill_stops(filling: Filling) -> dict[str, int]:
    """Creates the stops of machine version 9, and returns the fencing tokens of their holds and the ID of a session."""
    wire = filling.wire
    session = filling.ask("OpenSession", ttl_ms=HOURS_MS, owner="workers").session_id

    def lock_and_stop(name: str, sequence: int, **fields: Any) -> int:
        token = wire.ask("Lock", name=name, in_use=True, request=holders_request(wire, sequence), **fields).token
        answer = filling.ask("Unlock", token=token, force=True, stop_ms=HOURS_MS, reason="deploy", owner="bob")
        assert answer.outcome == pb.STOPPING, answer
        return int(token)

    tokens = {
        "stopping": lock_and_stop("stops/stopping", 1, ttl_ms=HOURS_MS),
        "in_session": lock_and_stop("stops/in a session", 2, session_id=session, agent="worker"),
        "confirmed": lock_and_stop("stops/confirmed", 3, ttl_ms=HOURS_MS),
        "unconfirmed": lock_and_stop("stops/unconfirmed", 4, ttl_ms=HOURS_MS),
    }
    assert wire.ask("Unlock", token=tokens["confirmed"], request=holders_request(wire, 5)).released
    assert wire.ask("Unlock", token=tokens["unconfirmed"], force=True, reason="now").released
    filling.wait("stops/stopping", session_id=session, agent="successor")
    return tokens | {"session": session}


def _fill_schedules(filling: Filling) -> dict[str, int]:
    """Creates the scheduled jobs and the finished hold of machine version 9, and returns their fencing tokens."""
    session = filling.ask("OpenSession", ttl_ms=HOURS_MS, owner="schedulers").session_id
    due: dict[str, Any] = {"due_in_ms": DAY_MS, "due_unix_ms": DUE_UNIX_MS, "allowance_ms": ALLOWANCE_MS}
    scheduled: dict[str, Any] = {"mode": pb.ONCE, "schedule": SCHEDULE, "in_use": True, **due}

    def begin(key: str) -> int:
        answer = filling.ask("Lock", name="cron/export", key=key, ttl_ms=HOURS_MS, **scheduled)
        assert answer.acquired, answer
        return int(answer.token)

    tokens = {"done": begin("monday")}
    assert filling.ask("Unlock", token=tokens["done"], succeeded=True).released
    tokens["failed"] = begin("tuesday")
    assert filling.ask("Unlock", token=tokens["failed"]).released
    tokens["retrying"] = begin("tuesday")
    filling.wait("cron/export", key="wednesday", session_id=session, agent="next", **scheduled)

    tokens["finished"] = filling.lock("cron/finished", ttl_ms=HOURS_MS, in_use=True)
    assert filling.wire.ask("Renew", token=tokens["finished"], finished=True).outcome == pb.RENEWED
    return tokens


def _fill_failures(filling: Filling) -> dict[str, int]:
    """Creates the state of machine version 11: a final failure, and two runs that overlap. Returns their tokens."""
    tokens = {}
    for key in ("failed", "first", "second"):
        answer = filling.ask("Lock", name="overlap/mail", mode=pb.ONCE, key=key, ttl_ms=HOURS_MS, overlap=True)
        assert answer.acquired, answer
        tokens[key] = int(answer.token)
    filling.wire.ask("Renew", token=tokens["failed"], failure=pb.FAILURE_EXIT_CODE, failure_code=3, is_final=True)
    assert filling.ask("Unlock", token=tokens["failed"]).released
    return tokens


def _fill_interventions(filling: Filling) -> dict[str, int]:
    """Creates the cancellations and pauses of machine version 13, and returns the token of a run that is stopping."""
    wire = filling.wire
    by: dict[str, Any] = {"reason": "falsche Eingabe", "owner": "bob"}

    def start(name: str, key: str, **fields: Any) -> Any:
        return wire.ask("Lock", name=name, mode=pb.ONCE, key=key, ttl_ms=HOURS_MS, in_use=True, **fields)

    assert wire.ask("Unlock", token=start("admin/load", "failed").token).released
    stopping = start("admin/load", "running", request=holders_request(wire, 7)).token
    for key in ("failed", "running"):
        assert filling.ask("CancelRun", name="admin/load", key=key, **by).cancelled

    for name, timing in PAUSED_JOBS.items():
        assert wire.ask("Unlock", token=start(name, "before", **timing).token, succeeded=True).released
        assert filling.ask("PauseJob", name=name, duration_ms=30 * DAY_MS, **by).paused
        assert start(name, "skipped", **timing).outcome == pb.ATTEMPTS_EXHAUSTED
    assert filling.ask("ResumeJob", name="admin/resumed", owner="bob").resumed
    return {"stopping": int(stopping)}


def _fill_declarations(filling: Filling) -> dict[str, int]:
    """Creates the state of machine version 14, and returns the token of a run that has ignored a pause."""
    wire = filling.wire
    due: dict[str, Any] = {"due_in_ms": DAY_MS, "due_unix_ms": DUE_UNIX_MS}
    by: dict[str, Any] = {"reason": "a migration", "owner": "bob"}

    def start(name: str, key: str, **fields: Any) -> int:
        answer = wire.ask("Lock", name=name, mode=pb.ONCE, key=key, ttl_ms=HOURS_MS, schedule=SCHEDULE, **due, **fields)
        assert answer.acquired, answer
        return int(answer.token)

    assert wire.ask("Unlock", token=start("declared/edited", "before"), succeeded=True).released
    schedules = {"declared/new": SCHEDULE, "declared/paused": SCHEDULE, "declared/edited": EDITED_SCHEDULE}
    jobs = [pb.JobDeclaration(name=name, schedule=each, gap_ms=DAY_MS, **due) for name, each in schedules.items()]
    assert not wire.ask("DeclareJobs", jobs=jobs).refused
    assert filling.ask("PauseJob", name="declared/paused", duration_ms=30 * DAY_MS, **by).paused

    assert wire.ask("Unlock", token=wire.ask("Lock", name="declared/undone", mode=pb.ONCE, key="k").token).released
    assert filling.ask("CancelRun", name="declared/undone", key="k", **by).cancelled
    assert filling.ask("ForgetRun", name="declared/undone", key="k").forgotten
    return {"during_pause": start("declared/paused", "by hand", ignore_pause=True)}


def _fill_outputs(filling: Filling) -> dict[str, str]:
    """Creates the state of machine version 15: a job that has failed with some output, and has succeeded since."""
    wire, name, text = filling.wire, "kept/report", "Traceback:\n  \x1b[31mdisk full\n"
    job: dict[str, Any] = {"name": name, "mode": pb.ONCE, "schedule": SCHEDULE, "due_in_ms": DAY_MS}
    assert wire.ask("Unlock", token=wire.ask("Lock", key="failed", **job).token).released
    assert wire.ask("KeepOutput", name=name, key="failed", attempt=1, host="web1", text=text).kept
    assert wire.ask("Unlock", token=wire.ask("Lock", key="succeeded", **job).token, succeeded=True).released
    return {name: text}


def _hash(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()


def as_json(message: Message) -> dict[str, Any]:
    found: dict[str, Any] = MessageToDict(message, preserving_proto_field_name=True)
    return found


def repeat(wire: Wire, method: str, request: dict[str, Any]) -> dict[str, Any]:
    """Sends a recorded request again, and returns the reply in JSON form."""
    return plain(wire.ask(method, ParseDict(request, getattr(pb, f"{method}Request")())))
