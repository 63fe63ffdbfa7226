"""Tests how the timeouts of a peer's connections grow, and when they are reset."""

from lockd.raft.transport.timeouts import STABLE_S, HandshakeTimeout, PeerTimeouts


def test_handshake_timeout_grows_from_the_second_failure_up_to_a_limit() -> None:
    timeout, seen = HandshakeTimeout(2), []
    for _ in range(6):
        seen.append(timeout.seconds)
        timeout.note_failure()
    assert seen == [2, 2, 4, 8, 16, 16]


def test_handshake_timeout_stays_long_after_a_slow_handshake_and_is_reset_by_a_quick_one() -> None:
    timeout = HandshakeTimeout(2)
    for _ in range(3):
        timeout.note_failure()
    timeout.note_success(3.1)
    assert timeout.seconds == 8
    timeout.note_success(0.01)
    assert timeout.seconds == 2


def test_silence_timeout_grows_only_while_connections_time_out_in_quick_succession() -> None:
    timeouts, seen = PeerTimeouts(2, 3), []
    for lived_s, has_timed_out in (1, False), (1, False), (4, True), (4, True), (7, True), (10, True), (STABLE_S, True):
        timeouts.note_loss(lived_s, has_timed_out=has_timed_out)
        seen.append(timeouts.silence_s)
    assert seen == [3, 3, 3, 6, 9, 9, 3]


def test_timeouts_are_reset_when_the_peer_accepts_no_connection() -> None:
    timeouts = PeerTimeouts(2, 3)
    for _ in range(3):
        timeouts.handshake.note_failure()
        timeouts.note_loss(4, has_timed_out=True)
    timeouts.note_unreachable()
    assert (timeouts.handshake.seconds, timeouts.silence_s) == (2, 3)
