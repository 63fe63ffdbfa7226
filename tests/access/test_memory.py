"""Tests the memory limit of the state: new locks are refused, and releases are still accepted."""

import pytest
from structlog.testing import capture_logs

from lockd.access.limits.memory import MemoryLimit
from lockd.machine import commands as c
from lockd.machine.tables import Size
from lockd.serving.errors import Reason, Refused
from tests.machine.driver import (
    Machine,
    break_lock,
    call,
    cancel,
    free_key,
    lock,
    open_session,
    request,
    stop,
    unlock,
    unlock_by_name,
)


@pytest.fixture
def machine() -> Machine:
    """Returns a machine in which ann holds token 1, token 2 was acquired by name alone, and one request waits."""
    machine = Machine()
    machine.hold("a")
    machine.hold("b", by_name=True)
    return machine


def is_refused(memory: MemoryLimit, command: c.Command, machine: Machine) -> bool:
    try:
        memory.check(command, machine.state)
    except Refused as refused:
        return (refused.reason, refused.limit) == (Reason.LIMIT_REACHED, "state_bytes_max")
    return False


def test_new_lock_is_admitted_below_the_memory_limit(machine: Machine) -> None:
    for bound in (0, machine.state.bytes + 1):
        assert not is_refused(MemoryLimit(bound), lock("new"), machine)


def test_new_locks_sessions_and_registrations_are_refused_at_the_memory_limit(machine: Machine) -> None:
    memory = MemoryLimit(machine.state.bytes)
    registers = c.Register(call=call(), kind=c.RegistryKind.CLIENT, name="ann")
    assert all(is_refused(memory, command, machine) for command in (lock("new"), open_session(), registers))


def test_releases_and_cancels_are_admitted_above_the_memory_limit(machine: Machine) -> None:
    waits = machine.wait("a")
    memory = MemoryLimit(1)
    for command in (unlock(1), unlock_by_name("b"), break_lock(1, caller="ops"), cancel(waits)):
        assert not is_refused(memory, command, machine)


def test_only_the_first_stop_of_a_holder_is_admitted_above_the_memory_limit(machine: Machine) -> None:
    token = machine.hold("in use", ttl_ms=1_000, in_use=True)
    assert not is_refused(MemoryLimit(1), stop(token), machine)
    machine.run(stop(token))
    assert is_refused(MemoryLimit(1), stop(token), machine)
    assert not is_refused(MemoryLimit(1), break_lock(token), machine)


def test_unlock_of_a_lock_the_caller_does_not_hold_is_refused_only_far_above_the_memory_limit(machine: Machine) -> None:
    """This node may lag, so the hold may exist. A caller that keeps sending such releases is eventually refused."""
    others = (unlock(99), unlock(1, caller="eve"), unlock_by_name("c"), cancel(free_key()))
    at_the_bound, far_beyond = MemoryLimit(machine.state.bytes), MemoryLimit(machine.state.bytes // 2)
    for command in others:
        assert not is_refused(at_the_bound, command, machine)
        assert is_refused(far_beyond, command, machine)


def test_hand_over_and_downgrade_are_admitted_at_the_memory_limit(machine: Machine) -> None:
    def convert(*names: str) -> c.Convert:
        wants = tuple(c.Want(name, c.Mode.SHARED) for name in names)
        return c.Convert(call=call(), request=request(free_key()), token=1, wants=wants)

    at_the_bound, far_beyond = MemoryLimit(machine.state.bytes), MemoryLimit(machine.state.bytes // 2)
    for command in (convert("a"), c.TakeOver(call=call(), request=request(free_key()), token=1, ttl_ms=5_000)):
        assert not is_refused(at_the_bound, command, machine)
        assert is_refused(far_beyond, command, machine)
    assert is_refused(at_the_bound, convert("a", "more"), machine)


def test_node_over_its_memory_limit_allows_removing_a_semaphore_size_but_not_adding_one(machine: Machine) -> None:
    machine.state.put_size(Size("gpu", 4))
    memory = MemoryLimit(1)
    assert not is_refused(memory, c.SetSize(call=call(), request=request(free_key()), name="gpu", size=0), machine)
    assert is_refused(memory, c.SetSize(call=call(), request=request(free_key()), name="new", size=1), machine)


def test_nearing_and_reaching_the_memory_limit_are_logged(machine: Machine) -> None:
    used = machine.state.bytes
    with capture_logs() as said:
        for bound in (2 * used, used + 1, used + 1):
            is_refused(MemoryLimit(bound), lock("new"), machine)
        memory = MemoryLimit(used)
        for _ in range(3):
            assert is_refused(memory, lock("new"), machine)
    assert [line["event"] for line in said] == [
        "the state is close to its memory limit",
        "the state is close to its memory limit",
        "the state has reached its memory limit; new locks are refused",
    ]
