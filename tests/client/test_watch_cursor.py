"""Checks how long a watch keeps retrying when no node responds."""

from lockd_client._engine.endpoint_picker import EndpointPicker
from lockd_client._engine.watch_cursor import WatchCursor
from lockd_client._rpc.retry import Failure
from lockd_client.errors import CallFailed, Unavailable
from lockd_client.proto import lockd_pb2

BROKE = Failure(endpoint="a:1", code="UNAVAILABLE")


def cursor() -> WatchCursor:
    return WatchCursor("", 0, EndpointPicker(("a:1",), lambda: 1.0), timeout=10, time=0)


def test_watch_timeout_counts_from_the_disconnect() -> None:
    watch = cursor()
    watch.new_events(lockd_pb2.WatchResponse(revision=4), "a:1")
    assert watch.failed(BROKE, 3600) is None
    assert watch.request().from_revision == 5
    assert watch.failed(BROKE, 3609) is None
    assert isinstance(watch.failed(BROKE, 3610), Unavailable)


def test_failed_tls_handshakes_end_a_running_watch_only_at_its_timeout() -> None:
    watch = cursor()
    watch.new_events(lockd_pb2.WatchResponse(revision=4), "a:1")
    failed_handshake = Failure(endpoint="a:1", code="UNAVAILABLE", sent=False, give_up_after=0)
    assert watch.failed(failed_handshake, 3600) is None
    assert watch.failed(failed_handshake, 3609) is None
    assert isinstance(watch.failed(failed_handshake, 3610), Unavailable)


def test_unimplemented_ends_a_watch_only_before_its_first_response() -> None:
    no_route = Failure(endpoint="a:1", code="UNIMPLEMENTED")
    assert isinstance(cursor().failed(no_route, 0), CallFailed)
    watch = cursor()
    watch.new_events(lockd_pb2.WatchResponse(revision=4), "a:1")
    assert watch.failed(no_route, 3600) is None
    assert watch.failed(no_route, 3609) is None
    assert isinstance(watch.failed(no_route, 3610), Unavailable)


def test_watch_that_never_connected_fails_after_its_timeout() -> None:
    watch = cursor()
    assert watch.failed(BROKE, 9) is None
    assert isinstance(watch.failed(BROKE, 10), Unavailable)


def test_successful_reconnect_resets_the_watch_timeout() -> None:
    watch = cursor()
    for moment in range(9, 900, 9):
        assert watch.failed(BROKE, moment) is None
        watch.new_events(lockd_pb2.WatchResponse(revision=4), "a:1")
