"""Checks the count of the threads that wait for the GIL."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client._runtime import gil_waiters
from lockd_client._runtime.gil_waiters import Switches
from tests.support.eventually import eventually


@pytest.mark.parametrize(
    ("process", "own", "expected"),
    [
        pytest.param(5000, 5000, 0, id="starved by one loop"),
        pytest.param(32_000, 1000, 31, id="in a crowd"),
        pytest.param(2025, 25, 2, id="mostly asleep beside two waiters"),
        pytest.param(32_000, 3, None, id="asleep beside a crowd"),
        pytest.param(1_000_000, 1000, 50, id="beside native threads"),
        pytest.param(0, 0, None, id="on a system that counts no switches"),
    ],
)
def test_waiters_are_counted_from_the_context_switches_of_a_thousand_intervals(monkeypatch, process, own, expected):
    monkeypatch.setattr(threading, "active_count", lambda: 50)
    monkeypatch.setattr(sys, "getswitchinterval", lambda: 0.001 - gil_waiters.TIMER_SLACK_S)
    monkeypatch.setattr(gil_waiters, "switches", lambda: Switches(8.0, 700 + process, 70 + own))
    assert gil_waiters.count_since(Switches(7.0, 700, 70)) == expected


@pytest.mark.skipif(sys.platform != "linux", reason="Only Linux counts each thread's context switches.")
def test_threads_are_counted_while_they_compute_but_not_once_they_are_idle():
    start, stop = threading.Event(), threading.Event()

    def compute():
        start.wait()
        while not stop.is_set():
            pass

    with ThreadPoolExecutor(8) as pool:
        try:
            for _ in range(8):
                pool.submit(compute)
            start.set()
            eventually(lambda: gil_waiters.count_now() >= 4)
        finally:
            start.set()
            stop.set()
        eventually(lambda: gil_waiters.count_now() == 0)
