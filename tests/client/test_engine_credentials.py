"""Checks how the engine's links react to new credentials and to a node's request to reconnect, without sockets."""

from pathlib import Path

import pytest

from lockd_client import Unauthenticated, Unavailable
from lockd_client._config.settings import ClientArguments, resolve
from lockd_client._engine.engine import Engine
from lockd_client._engine.links import REFRESH_PAUSE_S, Open
from lockd_client._engine.operation import Answer, LinkState
from lockd_client._rpc import calls
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.retry import RECONNECT, Failure
from lockd_client.proto import lockd_pb2
from tests.client.engine_bench import Bench

UNAUTHENTICATED = 16


class Renewing(Bench):
    """A bench whose access token is in a file that the test can replace."""

    def __init__(self, folder: Path, *endpoints: str) -> None:
        super().__init__(*endpoints)
        self.file = folder / "token"
        self.turn("1")
        settings = resolve(ClientArguments(endpoints=endpoints, token_file=self.file), {})
        self.engine = Engine(settings.endpoints, Credentials(settings), timeout=10, rng=lambda: 1.0, random_bytes=bytes)

    def turn(self, token: str) -> None:
        """Writes a new access token to the file."""
        self.file.write_text(f"{token:t>40}")

    def refusal(self, endpoint: str = "localhost:1") -> Failure:
        return Failure(endpoint=endpoint, code="UNAUTHENTICATED", reason="UNAUTHENTICATED")


@pytest.fixture
def bench(tmp_path: Path) -> Renewing:
    return Renewing(tmp_path, "localhost:1", "localhost:2")


def opened(bench: Bench) -> list[str]:
    return [action.link.endpoint for action in bench.actions(Open)]


def test_connection_with_a_new_access_token_takes_over_while_the_old_connection_drains(bench: Renewing) -> None:
    first = bench.submit(calls.is_locked("a"))
    old = bench.open()
    (sent,) = bench.out(old)
    assert opened(bench) == ["localhost:1"]
    bench.turn("2")
    bench.pass_time(1)
    assert opened(bench) == ["localhost:1"]
    new = bench.engine.links.standby
    assert new is not None
    assert bench.link is old
    assert [each.WhichOneof("what") for each in bench.out(old)] == ["status"], "the slow call is not sent again"
    bench.open(new)
    assert (bench.link, old.state) == (new, LinkState.DRAINING)
    bench.say(old, lockd_pb2.Result(id=sent.id, is_locked=lockd_pb2.IsLockedResponse()))
    assert isinstance(first.result, Answer)
    bench.pass_time(5)
    assert opened(bench) == []


def test_old_connection_stays_in_use_if_the_new_access_token_is_rejected(bench: Renewing) -> None:
    bench.submit(calls.is_locked("a"))
    old = bench.open()
    (sent,) = bench.out(old)
    bench.say(old, lockd_pb2.Result(id=sent.id, is_locked=lockd_pb2.IsLockedResponse()))
    bench.turn("2")
    bench.pass_time(1)
    new = bench.engine.links.standby
    assert new is not None
    bench.engine.broken(new, bench.refusal(), bench.time)
    assert opened(bench) == ["localhost:1", "localhost:1"]
    assert bench.link is old
    bench.pass_time(REFRESH_PAUSE_S - 1)
    assert opened(bench) == []
    bench.pass_time(1)
    assert opened(bench) == ["localhost:1"]
    assert bench.link is old


def test_call_is_resent_on_the_new_connection_if_the_old_one_breaks_during_credential_rotation(bench: Renewing) -> None:
    operation = bench.submit(calls.is_locked("a"))
    old = bench.open()
    bench.turn("2")
    bench.pass_time(1)
    new = bench.engine.links.standby
    assert opened(bench) == ["localhost:1", "localhost:1"]
    bench.engine.broken(old, bench.refusal(), bench.time)
    assert (bench.link, bench.engine.links.standby) == (new, None)
    assert opened(bench) == []
    bench.open()
    (again,) = bench.out()
    bench.say(bench.link, lockd_pb2.Result(id=again.id, is_locked=lockd_pb2.IsLockedResponse()))
    assert isinstance(operation.result, Answer)


def test_call_rejected_with_an_old_access_token_is_retried_with_the_new_one(bench: Renewing) -> None:
    """This is safe even for a call without a request id, because the rejected call had no effect."""
    operation = bench.lock()
    link = bench.open()
    (sent,) = bench.out(link)
    bench.turn("2")
    bench.refuse(link, sent, UNAUTHENTICATED, "UNAUTHENTICATED")
    assert operation.result is None
    assert opened(bench) == ["localhost:1", "localhost:1"]
    bench.open()
    (again,) = bench.out()
    assert again.lock.request.sequence == sent.lock.request.sequence
    bench.refuse(bench.link, again, UNAUTHENTICATED, "UNAUTHENTICATED")
    assert isinstance(operation.result, Unauthenticated)


def test_client_returns_to_the_same_node_when_the_node_asks_it_to_reconnect(bench: Renewing) -> None:
    bench.submit(calls.is_locked("a"))
    link = bench.open()
    bench.out(link)
    wants = Failure(endpoint=link.endpoint, code="UNAVAILABLE", reason=RECONNECT)
    bench.engine.broken(link, wants, bench.time)
    assert opened(bench) == ["localhost:1", "localhost:1"]
    bench.engine.broken(bench.link, wants, bench.time)
    assert opened(bench) == []  # the second time after a pause
    bench.pass_time(1)
    assert opened(bench) == ["localhost:1"]
    bench.break_off(bench.link)
    assert opened(bench) == ["localhost:2"]


def test_calls_fail_once_no_node_can_be_reached_by_tls(bench: Renewing) -> None:
    operation = bench.submit(calls.is_locked("a"))
    for endpoint in ("localhost:1", "localhost:2"):
        assert operation.result is None
        broken = Failure(
            endpoint=endpoint, code="UNAVAILABLE", details="TLS handshake failed", sent=False, give_up_after=0
        )
        bench.engine.broken(bench.link, broken, bench.time)
    assert isinstance(operation.result, Unavailable)
    assert "TLS handshake failed" in str(operation.result)


@pytest.mark.parametrize("give_up_after", [0, 2], ids=["another certificate", "closed connection"])
def test_call_outlasts_failed_tls_handshakes_once_the_client_has_had_a_response(give_up_after: float) -> None:
    """A proxy whose nodes are down closes new connections, or presents its default certificate."""
    bench = Bench("a:1")
    first = bench.submit(calls.is_locked("a"))
    bench.open()
    bench.engine.abandon(first, bench.time)
    bench.break_off(bench.link)

    operation = bench.submit(calls.is_locked("a"))
    broken = Failure(endpoint="a:1", code="UNAVAILABLE", details="TLS", sent=False, give_up_after=give_up_after)
    for _ in range(8):
        bench.pass_time(1)
        bench.engine.broken(bench.link, broken, bench.time)
        assert operation.result is None
    bench.pass_time(2)
    assert isinstance(operation.result, Unavailable)


def test_call_is_retried_if_one_node_fails_tls_and_another_is_down(bench: Renewing) -> None:
    operation = bench.submit(calls.is_locked("a"))
    broken = Failure(endpoint="localhost:1", code="UNAVAILABLE", details="TLS", sent=False, give_up_after=0)
    for _ in range(5):
        bench.engine.broken(bench.link, broken, bench.time)
        bench.break_off(bench.link)
        bench.pass_time(0.6)
    assert operation.result is None
