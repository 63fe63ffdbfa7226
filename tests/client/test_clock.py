"""Tests the clock on which the client measures leases."""

import runpy
import time

import pytest

from lockd_client import clock, now


def test_lease_clock_follows_whichever_system_clock_advanced_further(monkeypatch: pytest.MonkeyPatch) -> None:
    """A suspension of the machine must count, even though RAW is 100 s ahead of BOOTTIME."""
    readings = [(1000.0, 1100.0), (1001.0, 1101.0), (1051.0, 1101.0), (1051.5, 1102.0)]
    source = iter(readings)
    monkeypatch.setattr(clock, "system_readings", lambda: next(source))
    lease_clock = clock._LeaseClock()
    start = lease_clock.value
    assert [lease_clock.read() - start for _ in range(3)] == [1.0, 51.0, 52.0]


@pytest.mark.linux
def test_lease_clock_counts_a_suspension_if_python_does_not_name_boottime(monkeypatch: pytest.MonkeyPatch) -> None:
    """Older conda builds lack the constant, although the kernel has the clock."""
    boottime = 7
    readings = {boottime: 1000.0, time.CLOCK_MONOTONIC_RAW: 1000.0}
    with monkeypatch.context() as conda:
        conda.delattr(time, "CLOCK_BOOTTIME", raising=False)
        conda.setattr(time, "clock_gettime", readings.__getitem__)
        lease_time = runpy.run_path(clock.__file__)["now"]
    start = lease_time()
    readings[boottime] += 50
    assert lease_time() - start == 50


def test_clock_never_goes_backwards() -> None:
    values = [now() for _ in range(100)]
    assert values == sorted(values)


@pytest.mark.parametrize(("remaining", "margin"), [(0.0, 0.05), (2.0, 0.09), (30.0, 0.65), (86400.0, 1728.05)])
def test_deadline_safety_margin_grows_with_the_lease(remaining: float, margin: float) -> None:
    assert clock.deadline_of(100.0, remaining) == pytest.approx(100.0 + remaining - margin)


def test_lease_clock_stays_monotonic_if_a_signal_handler_reads_it_during_another_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A signal handler may read the clock at any moment."""
    lease_clock = clock._LeaseClock()
    inside: list[float] = []

    def readings() -> tuple[float, ...]:
        if not inside:
            inside.append(0.0)
            inside.append(lease_clock.read())
            return (990.0,)  # as it was before the handler read it
        return (1000.0,)

    lease_clock.last, lease_clock.value = (980.0,), 980.0
    monkeypatch.setattr(clock, "system_readings", readings)
    assert lease_clock.read() >= inside[1] == 1000.0
    assert lease_clock.read() == 1000.0
