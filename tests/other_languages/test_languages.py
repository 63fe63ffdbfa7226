"""The clients in other languages, against a real node, and against one that loses answers."""

import os
import re
import subprocess
from collections.abc import Iterator

import grpc
import pytest

from lockd_client.proto import lockd_pb2
from tests.client.fake_node import Fail, FakeNode
from tests.other_languages.programs import LANGUAGES, Client, Missing, Program
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually

pytestmark = pytest.mark.external

WITHIN_S = 30.0
NOWHERE = "127.0.0.1:1"
LOST_ANSWER = Fail(grpc.StatusCode.UNAVAILABLE)


@pytest.fixture(scope="module", params=LANGUAGES)
def client(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Client:
    try:
        return LANGUAGES[request.param](tmp_path_factory.mktemp(request.param))
    except Missing as missing:
        pytest.skip(f"{missing} is not installed")


@pytest.fixture
def command(client: Client) -> list[str]:
    return client.trial


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster


def token_of(answer: str) -> int:
    word, _, token = answer.partition(" ")
    assert word == "held", answer
    return int(token)


def test_the_sample_does_what_its_readme_says(client: Client, cluster: Cluster) -> None:
    env = {**os.environ, "LOCKD_ENDPOINTS": cluster.nodes[1].endpoint}
    done = subprocess.run(client.sample, env=env, capture_output=True, text=True)
    assert re.fullmatch(r"held, token \d+\nreleased\n", done.stdout), done.stdout + done.stderr


def test_one_holds_it_and_another_waits_for_its_turn(command: list[str], cluster: Cluster) -> None:
    nodes = cluster.endpoints()
    with Program(command, nodes) as first, Program(command, nodes) as second, cluster.client() as python:
        token = token_of(first.ask("lock job 30 0"))
        assert python.check_token("job", token).is_current
        assert second.ask("lock job 30 0") == "LockTimeout"
        second.tell("lock job 30 for-ever")
        eventually(lambda: list(python.waiters("job")), WITHIN_S)
        assert first.ask("release job") == "released"
        assert token_of(second.says()) > token
        assert second.ask("release job") == "released"
        assert not python.is_locked("job")


def test_a_holder_without_a_node_knows_that_its_lock_is_lost(command: list[str], cluster: Cluster) -> None:
    """While the node stands still, nobody else can get the lock: the holder's own clock tells."""
    with Program(command, cluster.endpoints()) as holder:
        token_of(holder.ask("lock paused 2 for-ever"))
        with cluster.paused(1):
            assert holder.says() == "lost"
        assert holder.ask("release paused") == "LockLost"


def test_a_lock_that_was_taken_away_is_lost(command: list[str], cluster: Cluster) -> None:
    with Program(command, cluster.endpoints()) as holder, cluster.client() as python:
        python.break_hold(token_of(holder.ask("lock taken 3 for-ever")), reason="a test")
        assert holder.says() == "lost"


def test_a_node_that_does_not_answer_is_passed_over(command: list[str]) -> None:
    with FakeNode() as node, Program(command, [NOWHERE, node.endpoint]) as program:
        token_of(program.ask("lock job 30 0"))
        node.before.append(Fail(grpc.StatusCode.UNAVAILABLE, "NO_LEADER"))
        assert program.ask("release job") == "released"


def test_a_request_whose_answer_was_lost_is_repeated_under_its_id(command: list[str]) -> None:
    with FakeNode() as node, Program(command, [node.endpoint]) as program:
        node.after.append(LOST_ANSWER)
        token_of(program.ask("lock job 30 0"))
        first, second = node.calls(lockd_pb2.LockRequest)
        assert first.request.id == second.request.id != b""
        assert (first.attempt, second.attempt) == (1, 2)


def test_an_unknown_outcome_is_called_so_and_undone(command: list[str]) -> None:
    with FakeNode() as node, Program(command, [node.endpoint], timeout=6.0) as program:
        node.after.extend([LOST_ANSWER] * 200)
        assert program.ask("lock job 30 0") == "OutcomeUnknown"
        node.after.clear()
        eventually(lambda: "job" not in node.holds, WITHIN_S)
        asked = {call.request.id for call in node.calls(lockd_pb2.LockRequest)}
        assert {call.request.id for call in node.calls(lockd_pb2.CancelRequest)} == asked
