"""Tests that an idle client with a lock stays connected to a working node, so that it gets notices."""

from lockd_client._engine.leases import Lease
from lockd_client._engine.links import Open
from lockd_client._engine.operation import FIRST_PAUSE_S, PAUSE_MAX_S
from lockd_client.proto import lockd_pb2
from tests.client.engine_bench import GRANTED, Bench


def holding(*endpoints: str) -> tuple[Bench, Lease]:
    """Returns an engine that has acquired a lock whose next renewal is an hour away."""
    bench = Bench(*endpoints)
    bench.lock()
    link = bench.open()
    (request,) = bench.out()
    bench.say(link, lockd_pb2.Result(id=request.id, lock=GRANTED))
    lease = Lease(10_800, deadline=bench.time + 10_800, sent=bench.time, token=GRANTED.token)
    bench.engine.leases.keep(lease)
    bench.engine.take_actions()
    return bench, lease


def announced_client(bench: Bench) -> bytes:
    message = bench.engine.take_outbox(bench.link, bench.time)
    assert message is not None
    return message.client


def test_client_names_itself_once_on_a_stream_with_its_first_request_id():
    bench = Bench()
    bench.lock()
    bench.open()
    assert announced_client(bench) == bytes(16)
    bench.lock()
    assert not announced_client(bench)


def test_idle_holder_connects_to_another_node_within_a_second_and_names_itself():
    bench, _ = holding("a:1", "b:1")
    bench.break_off(bench.link)
    assert bench.engine.alarm <= bench.time + FIRST_PAUSE_S
    bench.pass_time(FIRST_PAUSE_S)
    assert bench.link.endpoint == "b:1"
    assert announced_client(bench) == bytes(16)


def test_client_without_locks_does_not_reconnect():
    bench, lease = holding("a:1", "b:1")
    bench.engine.leases.forget(lease)
    bench.break_off(bench.link)
    bench.pass_time(60)
    assert bench.engine.links.current is None


def test_pauses_between_a_holders_reconnections_grow_to_their_limit_during_an_outage():
    bench, _ = holding("a:1", "b:1")
    pauses = []
    for _ in range(20):
        bench.break_off(bench.link)
        began = bench.time
        while bench.engine.links.current is None:
            bench.pass_time(0.125)
        pauses.append(bench.time - began)
    assert pauses == sorted(pauses)
    assert (pauses[0], pauses[-1]) == (FIRST_PAUSE_S, PAUSE_MAX_S)


def test_holder_moves_away_from_a_stalled_node_but_keeps_its_stream_meanwhile():
    bench, _ = holding("a:1", "b:1")
    stalled = bench.link
    bench.engine.received(stalled, lockd_pb2.StreamResponse(stalled=True), bench.time)
    bench.pass_time(FIRST_PAUSE_S)
    (opened,) = bench.actions(Open)
    assert bench.link is stalled
    bench.open(opened.link)
    assert bench.link.endpoint == "b:1"
    bench.pass_time(60)
    assert not bench.actions(Open)


def test_notice_marks_only_the_lease_of_its_token_as_lost():
    bench, lease = holding()
    for token, is_lost in (GRANTED.token + 1, False), (GRANTED.token, True):
        notice = lockd_pb2.Notice(token=token, stop_ms=10_000)
        bench.engine.received(bench.link, lockd_pb2.StreamResponse(notices=[notice]), bench.time)
        assert lease.is_lost == is_lost
