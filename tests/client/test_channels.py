"""Checks when the client replaces a gRPC channel, and how long it lets a connection take."""

import math
from unittest.mock import patch

import pytest

from lockd_client._config.settings import Settings
from lockd_client._rpc import channels
from lockd_client._rpc.channels import CONNECT_TIMEOUTS_S, RESOLVE_AGAIN_S, TOLERATED_TIMEOUTS_MAX, Channels
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.retry import Failure

REFUSED = "Failed to connect to remote host: Connection refused"
UNREACHABLE = {"code": "UNAVAILABLE", "sent": False, "details": REFUSED}


class Clock:
    time = 100.0

    def __call__(self) -> float:
        return self.time


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(channels, "now", clock)
    return clock


@pytest.mark.parametrize(
    ("endpoint", "after", "failure", "is_another"),
    [
        ("db1:2080", RESOLVE_AGAIN_S, UNREACHABLE, True),
        ("db1:2080", RESOLVE_AGAIN_S / 2, UNREACHABLE, False),
        ("db1:2080", RESOLVE_AGAIN_S, {"code": "UNAVAILABLE"}, False),
        ("10.0.0.1:2080", RESOLVE_AGAIN_S, UNREACHABLE, False),
        ("[fd00::1]:2080", RESOLVE_AGAIN_S, UNREACHABLE, False),
    ],
    ids=["unreachable", "looked up just now", "reached", "IPv4", "IPv6"],
)
@patch.object(channels, "RECONNECTS_WHILE_IDLE", True)
def test_unreachable_host_name_is_resolved_again_after_a_delay(
    clock: Clock, endpoint: str, after: float, failure: dict[str, object], is_another: bool
) -> None:
    found = Channels(Credentials(Settings(endpoints=(endpoint,))), lambda *_: object())
    way = found.acquire(endpoint)
    clock.time += after
    found.record_failure(way, Failure(endpoint=endpoint, **failure))  # type: ignore[arg-type]  # by name
    found.release(way)
    assert (found.acquire(endpoint) is not way) == is_another
    assert found.take_idle() == ([way.channel] if is_another else [])


@pytest.mark.parametrize("has_responded", [True, False], ids=["went silent", "is not connected yet"])
def test_client_replaces_an_unresponsive_connection_unless_it_is_still_connecting(has_responded: bool) -> None:
    """If the first name server is down, a lookup takes seconds. Restarting it each time would never finish."""
    found = Channels(Credentials(Settings(endpoints=("db1:2080",))), lambda *_: object())
    way = found.acquire("db1:2080")
    way.has_responded = has_responded
    found.replace("db1:2080")
    assert (found.acquire("db1:2080") is not way) == has_responded


def test_channels_to_other_nodes_are_closed_once_their_calls_have_ended() -> None:
    pool = Channels(Credentials(Settings(endpoints=("a:1",))), lambda *_: object())
    kept, unused, watching = map(pool.acquire, ("a:1", "b:1", "c:1"))
    pool.release(kept)
    pool.release(unused)
    pool.keep_only("a:1")
    assert pool.take_idle() == [unused.channel]
    pool.release(watching)
    assert pool.take_idle() == [watching.channel]
    assert pool.acquire("a:1") is kept


def connect_timeouts(clock: Clock, details: str, give_up_after: float = math.inf) -> list[float]:
    """Lets four connection attempts fail, and returns the timeouts of those and of one after a success."""
    pool = Channels(Credentials(Settings(endpoints=("db1:2080",))), lambda _endpoint, _pem, connect_s: connect_s)
    timeouts = []
    for _ in range(4):
        pooled = pool.acquire("db1:2080")
        timeouts.append(pooled.channel)
        failure = Failure(
            endpoint="db1:2080", code="UNAVAILABLE", details=details, sent=False, give_up_after=give_up_after
        )
        clock.time += pooled.channel
        pool.record_failure(pooled, failure)
    pool.keep_only("db2:2080")
    return [*timeouts, pool.acquire("db1:2080").channel]


def test_connect_timeout_grows_while_handshakes_time_out_and_is_reset_by_a_success(clock: Clock) -> None:
    assert connect_timeouts(clock, "Handshake read failed (Endpoint closing)") == [2, 8, 16, 16, 2]


@pytest.mark.parametrize(("details", "give_up_after"), [("tcp handshaker shutdown", math.inf), ("Socket closed", 2.0)])
def test_connect_timeout_stays_short_for_a_host_that_is_unreachable_or_hangs_up(
    clock: Clock, details: str, give_up_after: float
) -> None:
    assert set(connect_timeouts(clock, details, give_up_after)) == {CONNECT_TIMEOUTS_S[0]}


def test_each_replacement_of_an_unresponsive_connection_is_kept_through_one_more_timeout() -> None:
    pool = Channels(Credentials(Settings(endpoints=("a:1",))), lambda *_: object())

    def timeouts_until_replaced() -> int:
        pooled = pool.acquire("a:1")
        pooled.has_responded = True
        while pool.acquire("a:1") is pooled:
            pool.replace("a:1")
        return pooled.timeouts

    assert [timeouts_until_replaced() for _ in range(5)] == [
        1,
        2,
        3,
        TOLERATED_TIMEOUTS_MAX + 1,
        TOLERATED_TIMEOUTS_MAX + 1,
    ]
    pool.keep_only("a:1")
    assert timeouts_until_replaced() == 1
