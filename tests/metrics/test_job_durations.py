"""Tests the metric of a scheduled job's latest duration."""

from msgspec.structs import replace

from lockd.machine import commands as c
from lockd.metrics import runs
from tests.machine.driver import Machine, lock, take_over, unlock

DAY_MS = 86_400_000


def apply_at(machine: Machine, second: int, command: c.Command) -> int:
    """Applies a command at this time on both clocks, and returns the latest fencing token."""
    ms = 1000 * second
    machine.apply(c.Batch(epoch=machine.epoch, stamp_ms=ms, wall_ms=DAY_MS + ms, commands=(command,)), machine.epoch)
    return machine.state.scalars.last_token


def run_of(key: str) -> c.Acquire:
    return lock("backup", once=c.Once(key, DAY_MS), schedule=c.Schedule("@daily", DAY_MS))


def durations(machine: Machine) -> dict[str, float]:
    samples = [sample for gauge in runs.jobs(machine.state, lambda _: True) for sample in gauge.samples]
    return {each.labels["name"]: each.value for each in samples if each.name.endswith("_latest_duration_seconds")}


def test_duration_is_that_of_the_latest_attempt_that_has_ended():
    machine = Machine()
    ticket = apply_at(machine, 1, run_of("monday"))
    token = apply_at(machine, 2, take_over(ticket, ttl_ms=DAY_MS))
    assert durations(machine) == {}
    apply_at(machine, 8, replace(unlock(token), succeeded=True))
    assert durations(machine) == {"backup": 7}
    token = apply_at(machine, 10, run_of("tuesday"))
    assert durations(machine) == {"backup": 7}
    apply_at(machine, 12, unlock(token))
    assert durations(machine) == {"backup": 2}
