"""Checks when the client replaces a gRPC channel, so that the node's name is resolved again."""

from unittest.mock import patch

import pytest

from lockd_client._config.settings import Settings
from lockd_client._rpc import channels
from lockd_client._rpc.channels import RESOLVE_AGAIN_S, Channels
from lockd_client._rpc.credentials import Credentials
from lockd_client._rpc.retry import Failure

UNREACHABLE = {"code": "UNAVAILABLE", "sent": False}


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
