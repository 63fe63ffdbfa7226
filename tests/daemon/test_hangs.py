"""Tests that a node logs that it hangs while it does, and afterwards."""

from structlog.testing import capture_logs

from lockd.daemon import hangs
from lockd.daemon.hangs import HangWatch, logging_hangs
from tests.support.eventually import eventually


def run(watch: HangWatch, seconds: int, *, responds: bool) -> list[tuple[str, int]]:
    with capture_logs() as lines:
        for _ in range(seconds):
            if responds:
                watch.respond()
            watch.check()
    return [(line["event"], line["seconds"]) for line in lines]


def test_hung_write_is_logged_every_minute_and_when_it_has_ended():
    writing_s = 1.5
    watch = HangWatch(lambda: writing_s)
    stuck = "this node is stuck: a write to its disk has not finished"
    assert run(watch, 70, responds=True) == [(stuck, 5), (stuck, 65)]
    writing_s = 0.0
    assert run(watch, 10, responds=True) == [("this node was stuck, and has recovered", 70)]


def test_busy_disk_and_short_stalls_are_not_logged():
    watch = HangWatch(lambda: 0.3)
    for _ in range(3):
        assert run(watch, 10, responds=True) == []
        assert run(watch, 4, responds=False) == []


async def test_blocked_event_loop_is_logged_while_it_is_blocked(monkeypatch):
    monkeypatch.setattr(hangs, "CHECK_EVERY_S", 1 / 64)
    monkeypatch.setattr(hangs, "HUNG_S", 4 / 64)
    with capture_logs() as lines, logging_hangs(lambda: 0.0):
        eventually(lambda: lines)  # This blocks the loop.
    assert lines[0]["event"] == "this node is stuck: it may be waiting for its disk"
