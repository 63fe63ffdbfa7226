"""Checks that a cluster works on the data that an earlier release stored."""

from typing import Any

from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility import rich
from tests.compatibility.wire import Wire, deadlines


def requests_still_act_once(wire: Wire, found: dict[str, Any]) -> None:
    for each in found["repeated"]:
        assert rich.repeat(wire, each["method"], each["request"]) == each["answer"], each["request"]


def leases_go_on(wire: Wire, found: dict[str, Any]) -> None:
    """Asserts that the leases end no earlier than the released node reported, and that they can be renewed."""
    ends = deadlines(wire)
    assert {token: ends[token] >= end for token, end in found["deadlines"].items()} == dict.fromkeys(ends, True)
    of_their_own = {
        int(each["token"]) for each in found["state"]["holders"] if "ttl_ms" in each and "session_id" not in each
    }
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
