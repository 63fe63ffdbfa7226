"""Tests how input is dated after the node was paused."""

from lockd.redis_port import arrivals
from lockd.redis_port.arrivals import BEAT_S, BEATS_AFTER_PAUSE, ArrivalClock


async def test_input_that_is_read_just_after_a_pause_is_dated_to_its_beginning(monkeypatch):
    now, token = 100.0, 7
    monkeypatch.setattr(arrivals, "monotonic", lambda: now)
    clock = ArrivalClock(lambda: token)
    clock.start()
    now, token = 105.0, 9
    for _ in range(1 + BEATS_AFTER_PAUSE):
        assert clock.now() == (100.0, 7)
        clock.stop()
        clock._on_beat()
        now += BEAT_S
    assert clock.now() == (now, 9)
    clock.stop()
