"""Tests what the error and the log say about a lost lock, with an engine whose nodes do what the test says."""

import logging
import pickle
from typing import Any

import grpc
import pytest

from lockd_client import ClientClosed, LockLost, SessionLost
from lockd_client._engine.cluster_survey import OLDEST_VERSION
from lockd_client._engine.links import Log
from lockd_client._rpc.retry import Failure
from lockd_client.clock import now
from lockd_client.proto import lockd_pb2
from tests.client.holds.steps import NOT_HELD, TTL, Driver, grant, play

STEP_S = 0.125
RISK = "Another holder may have changed the protected resource since then."
NODE: dict[str, Any] = {"node_id": 1, "machine_version": OLDEST_VERSION, "cluster_id": "c" * 16}
LEADER = lockd_pb2.StatusResponse(**NODE, leader_id=1, peers=[lockd_pb2.Peer(address="b:1", connected=True)])


@pytest.fixture
def driver(client_clock):
    return Driver(client_clock, endpoints=("a:1", "b:1"))


def down(engine, link):
    engine.broken(link, Failure(endpoint=link.endpoint, code="UNAVAILABLE", details="gone", sent=False), now())


def silent(engine, link):
    engine.take_outbox(link, now())


def answering(status=LEADER, **result):
    """Returns a node that answers pings with `status`, and other calls with `result` if there is one."""

    def node(engine, link):
        while request := engine.take_outbox(link, now()):
            answers = [
                (each.id, {"status": status} if each.HasField("status") else result) for each in request.operations
            ]
            results = [lockd_pb2.Result(id=key, **answer) for key, answer in answers if answer]
            engine.received(link, lockd_pb2.StreamResponse(results=results), now())

    return node


def failing(code, reason, message=""):
    return answering(error=lockd_pb2.Error(code=code.value[0], reason=reason, message=message))


working = answering(renew=lockd_pb2.RenewResponse(outcome=lockd_pb2.RENEWED, lease_remaining_ms=1000 * TTL))


def run(driver, seconds, a, b=None):
    """Lets time pass in small steps, while the two nodes behave as `a` and `b`. The second defaults to the first."""
    engine = driver.engine
    for _ in range(round(seconds / STEP_S)):
        driver.clock.advance(STEP_S)
        engine.due(now())
        for link in list(engine.links.all):
            (a if link.endpoint == "a:1" or b is None else b)(engine, link)


def error_of(lock):
    with pytest.raises(LockLost) as lost:
        lock.check()
    return lost.value


def logged(driver, level):
    return [each.message for each in driver.engine.links.actions if isinstance(each, Log) and each.level == level]


# ---- errors


def test_error_names_the_lock_the_nodes_and_their_last_error(driver):
    lock = driver.held()
    run(driver, TTL + 5, down)
    error = error_of(lock)
    nodes = ", ".join(error.endpoints)
    assert sorted(error.endpoints) == ["a:1", "b:1"]
    assert error.last_error.startswith(f"{nodes}: ")
    assert error.last_error.endswith("gone")
    assert error.reason == "LOST"
    assert str(error) == (
        "The lock 'a' was lost. No renewal succeeded for 30.0 s, and the TTL is 30 s. "
        f"Tried {nodes}. Last error: {error.last_error}. {RISK}"
    )


def test_error_keeps_its_cause_through_a_release_a_pickle_and_its_repr(driver):
    lock = driver.held()
    run(driver, TTL, down)
    checked = error_of(lock)
    with pytest.raises(LockLost) as released:
        play(lock.release())
    copy = pickle.loads(pickle.dumps(released.value))
    assert str(copy) == str(checked)
    assert copy.endpoints == checked.endpoints
    assert "a: No renewal succeeded" in repr(copy)


def test_dead_node_does_not_hide_that_the_other_has_no_leader(driver):
    lock = driver.held()
    run(driver, 5, working)
    peers = [lockd_pb2.Peer(connected=False)] * 2
    run(driver, TTL, answering(lockd_pb2.StatusResponse(**NODE, peers=peers)), down)
    assert "it last reported no leader, and reached 1 of 3 nodes" in error_of(lock).last_error
    assert "gone" in error_of(lock).last_error


def test_error_names_a_revoked_token(driver):
    lock = driver.held()
    run(driver, TTL, failing(grpc.StatusCode.UNAUTHENTICATED, "UNAUTHENTICATED", "it was revoked"))
    assert "UNAUTHENTICATED: it was revoked" in error_of(lock).last_error


def test_error_names_a_node_that_has_not_answered_within_a_short_ttl(driver):
    driver.held()
    run(driver, 11, working)
    lock = driver.lock(ttl=1)
    play(lock.acquire("agent", 0), grant(8, left=1))
    run(driver, 1, silent)
    assert error_of(lock).last_error == "a:1: no answer yet"


def test_error_omits_an_outage_that_the_lock_survived(driver):
    lock = driver.held()
    run(driver, 15, down)
    run(driver, 10, working)
    driver.clock.advance(100)
    assert error_of(lock).endpoints == ()
    assert "did not run" in str(error_of(lock))


@pytest.mark.parametrize("node", [answering(), silent], ids=["connected", "connecting"])
def test_pause_during_a_renewal_does_not_blame_the_node(driver, node):
    lock = driver.held()
    run(driver, 11, node)
    driver.clock.advance(100)
    driver.engine.due(now())
    assert "did not run for at least 91.0 s" in str(error_of(lock))
    assert error_of(lock).endpoints == ()


def test_error_names_both_a_pause_and_the_failures_after_it(driver):
    lock = driver.held()
    driver.pass_time(27)
    run(driver, 5, down)
    assert "did not run for at least 17.0 s" in str(error_of(lock))
    assert "gone" in str(error_of(lock))


def test_long_wait_for_the_lock_is_not_reported_as_a_pause(driver):
    lock = driver.lock()
    answer = grant()
    answer.sent -= 600
    play(lock.acquire("agent", 0), answer)
    run(driver, TTL, down)
    assert "No renewal succeeded for 30.0 s" in str(error_of(lock))
    assert "did not run" not in str(error_of(lock))


def test_progress_that_comes_too_late_is_named_and_is_no_pause(driver):
    lock = driver.held(state={"progress_within": 5})
    run(driver, 29, working)
    lock.progress()
    run(driver, 2, silent)
    assert "progress() was not called for 29.0 s, and progress_within is 5 s" in str(error_of(lock))
    assert "did not run" not in str(error_of(lock))


def test_error_names_the_node_that_refused_a_renewal(driver):
    lock = driver.held()
    run(driver, 11, answering(renew=lockd_pb2.RenewResponse(outcome=lockd_pb2.NOT_HELD)))
    assert "The node a:1 refused to renew it" in str(error_of(lock))


@pytest.mark.parametrize("in_session", [False, True])
@pytest.mark.parametrize(
    ("notice", "cause"),
    [
        ({"by": "ann", "by_identity": "ops", "reason": "stuck"}, "It was broken by ann as ops (stuck)."),
        ({}, "A node said that another client had released it"),
    ],
)
def test_error_and_log_repeat_a_nodes_notice(driver, in_session, notice, cause):
    lock = driver.held(session=driver.session() if in_session else None)
    driver.break_hold(**notice)
    driver.break_hold(**notice)
    assert cause in str(error_of(lock))
    (line,) = logged(driver, logging.WARNING)
    assert line.startswith(f"the lock 'a' was lost. {cause}")


def test_release_of_an_ended_hold_does_not_repeat_the_cause_of_an_earlier_loss(driver):
    lock = driver.held()
    run(driver, TTL, down)
    with pytest.raises(LockLost):
        play(lock.release())
    play(lock.acquire("agent", 0), grant(8))
    with pytest.raises(LockLost, match="The lock 'a' was lost. A node said that the hold had already ended"):
        play(lock.release(), NOT_HELD)


def test_session_and_its_lock_name_the_failed_renewals(driver):
    session = driver.session()
    lock = driver.held(session=session)
    run(driver, TTL, down)
    assert "Its session has ended. No renewal succeeded for 30.0 s" in str(error_of(lock))
    with pytest.raises(SessionLost, match=r"No renewal succeeded for 30\.0 s.*gone") as lost:
        session.require_open()
    assert sorted(lost.value.endpoints) == ["a:1", "b:1"]
    assert logged(driver, logging.INFO)[0].startswith("renewals of session 1 (which holds 'a') are failing")


def test_lock_says_that_a_node_reported_the_end_of_its_session(driver):
    lock = driver.held(session=driver.session())
    run(driver, 11, failing(grpc.StatusCode.FAILED_PRECONDITION, "SESSION_ENDED"))
    assert "The node a:1 said that the session had been closed or had expired" in str(error_of(lock))


def test_lock_says_that_the_program_closed_its_session(driver):
    session = driver.session()
    lock = driver.held(session=session)
    play(session.close(), None)
    assert "The program closed the session." in str(error_of(lock))
    assert logged(driver, logging.INFO) + logged(driver, logging.WARNING) == []


@pytest.mark.parametrize("in_session", [False, True])
def test_lock_says_that_its_client_was_closed(driver, in_session):
    lock = driver.held(session=driver.session() if in_session else None)
    driver.engine.close(now())
    assert isinstance(error_of(lock), ClientClosed)
    assert error_of(lock).reason == "CLIENT_CLOSED"
    assert "its client was closed" in str(error_of(lock))
    assert logged(driver, logging.INFO) + logged(driver, logging.WARNING) == []


@pytest.mark.parametrize(
    ("end", "cause"),
    [
        (lambda engine: engine.lose_inherited_leases(), "the parent of this forked process"),
        (lambda engine: engine.leases.lose_all(), "internal error"),
        (lambda engine: engine.retarget(("c:1",), engine.links.credentials, now()), "another cluster"),
    ],
)
def test_lock_that_the_client_gives_up_says_why(driver, end, cause):
    lock = driver.held()
    end(driver.engine)
    assert cause in str(error_of(lock))


# ---- the log


def test_healthy_holder_logs_only_its_connection(driver):
    driver.held()
    run(driver, 2 * TTL, working)
    assert logged(driver, logging.DEBUG) == ["connecting to a:1", "connected to a:1 (node 1, the leader)"]
    assert logged(driver, logging.INFO) + logged(driver, logging.WARNING) == []


def test_failover_is_logged_only_at_debug(driver):
    driver.held()
    run(driver, 19.75, working)
    run(driver, 1, silent)
    run(driver, 10, down, working)
    story = logged(driver, logging.DEBUG)[2:]
    assert story[0].startswith("lost the connection to a:1: ")
    assert story[1:3] == ["connecting to b:1", "connected to b:1 (node 1, the leader)"]
    assert logged(driver, logging.INFO) + logged(driver, logging.WARNING) == []


def test_each_outage_logs_once_that_renewals_fail_and_once_that_they_have_recovered(driver):
    driver.held()
    for _ in range(2):
        run(driver, 18, down)
        run(driver, 8, working)
    lines = [line.partition(", and it expires in")[0] for line in logged(driver, logging.INFO)]
    assert lines == 2 * ["renewals of the lock 'a' are failing", "renewals of the lock 'a' have recovered"]


def test_lock_that_is_meant_to_expire_logs_nothing(driver):
    driver.held(state={"auto_renew": False})
    run(driver, TTL, working)
    assert logged(driver, logging.INFO) + logged(driver, logging.WARNING) == []
