"""Runs the Python leader election of docs/locks/recipes.md, without its pause between steps."""

import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from lockd.testing import InProcessLockd
from lockd_client import LockdClient
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import examples

NAME, TTL_S = "leader/scheduler", 10


class Finished(Exception):
    """A step raises this to end the example's endless loop."""


@pytest.fixture
def lead() -> Any:
    (example,) = examples("locks/recipes.md", "Leader election")
    page: dict[str, Any] = {}
    exec(example, page)
    page["PAUSE"] = 0
    return page["lead"]


def test_program_publishes_its_host_name_and_resigns_when_it_ends(lockd_client: LockdClient) -> None:
    def report(_: str, token: int, **__: object) -> None:
        leader = lockd_client.leader(NAME)
        assert leader is not None
        assert (leader.value, leader.token) == (socket.gethostname(), token)
        raise Finished

    (example,) = examples("locks/recipes.md", "Leader election")
    with pytest.raises(Finished):
        exec(example, {"__name__": "__main__", "print": report})
    assert lockd_client.leader(NAME) is None


@pytest.mark.slow
def test_leader_is_elected_again_with_a_higher_token_after_its_lease_expires(
    lead: Any, lockd_server: InProcessLockd, lockd_client: LockdClient
) -> None:
    tokens: list[int] = []

    def step(token: int) -> None:
        tokens.append(token)
        if len(tokens) == 1:
            lockd_server.expire(NAME)
            lockd_server.advance(TTL_S)
        if len(tokens) == 3:
            raise Finished

    with pytest.raises(Finished):
        lead(lockd_client, "web1", step)
    assert tokens[0] < tokens[1] == tokens[2]


@pytest.mark.slow
def test_leader_that_is_cut_off_does_no_work_until_it_is_elected_again(
    lead: Any, lockd_server: InProcessLockd, lockd_client: LockdClient, capsys: pytest.CaptureFixture[str]
) -> None:
    client, successor = lockd_server.client(), lockd_client.elect(NAME, "web2")
    tokens: list[int] = []
    output: list[str] = []

    def step(token: int) -> None:
        tokens.append(token)
        if len(tokens) > 1:
            raise Finished
        lockd_server.partition(client)
        lockd_server.advance(TTL_S + 1)
        assert successor.acquire(blocking=False)

    def has_reported_the_outage() -> bool:
        if successor.owned:
            lockd_server.advance(5)
        output.append(capsys.readouterr().out)
        return candidate.done() or "cannot reach lockd" in "".join(output)

    with ThreadPoolExecutor() as pool, client:  # Closing the client ends the thread if the test fails.
        candidate = pool.submit(lead, client, "web1", step)
        eventually(has_reported_the_outage)
        assert not candidate.done()
        lockd_server.heal(client)
        lockd_server.until_waiting(NAME)
        assert len(tokens) == 1
        between = successor.token
        successor.release()
        assert isinstance(candidate.exception(TIMEOUT_S), Finished)
    assert tokens[0] < between < tokens[1]
