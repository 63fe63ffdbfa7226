"""Tests holds that are not indexed yet. Other tests check the whole state after each entry, which indexes them."""

import random

import pytest

from lockd.machine import commands as c
from lockd.machine.apply import apply
from lockd.machine.index import lazy as lazy_module
from lockd.machine.state import State

NAMES, SESSIONS = 40, 3
MODES = [*[c.Mode.EXCLUSIVE, c.Mode.SHARED] * 10, *c.Mode]


def command(chance: random.Random, number: int, state: State) -> c.Command:
    """Generates a command, which is usually a request for an uncontended lock or the release of a recent hold."""
    call, request = c.CallId(1, 1, number), c.Request(c.Key("ann", c.FREE_ID + b"%d" % number), b"x", 10**9)
    names = [f"n{name}" for name in chance.sample(range(NAMES), chance.choice([1] * 9 + [2]))]
    session = chance.choice([0, *[id for id, lease in state.leases.items() if lease.is_session]])
    agent, draw = chance.choice("abc"), chance.random()
    if state.sessions_count < SESSIONS:
        return c.OpenSession(call=call, request=request, ttl_ms=150)
    if draw < 0.5:
        wants = tuple(c.Want(name, chance.choice(MODES)) for name in names)
        return c.Acquire(
            call=call,
            request=request,
            wants=wants,
            slots=tuple(c.Slots(name, 1, 2) for name, mode in wants if mode is c.Mode.SLOTS),
            session=session,
            agent=agent,
            ttl_ms=0 if session else chance.choice([1, 50]),
            wait_ms=chance.choice([0, 10]),
            lock_delay_ms=chance.choice([0, 5]),
            reentrant=bool(session) and len(names) == 1 and draw < 0.05,
        )
    if draw < 0.93:
        return c.Release(call=call, request=request, token=chance.choice([1, *state.holds][-4:]), force=draw < 0.55)
    rare: list[c.Command] = [
        c.Get(call=call, name=names[0]),
        c.ListHolds(call=call),
        c.CloseSession(call=call, caller="ann", session=session),
        c.Release(call=call, request=request, session=session, agent=agent, name=names[0]),
        c.SetQuota(call=call, request=request, prefix="n", bounds=(c.QuotaLimit(c.QuotaResource.HOLDS, 12),)),
        c.SetQuota(call=call, request=request, prefix="n"),
        c.Ask(call=call, token=chance.choice([1, *state.holds][-4:]), caller="bo", reason="deploy"),
        c.TakeOver(call=call, request=request, token=chance.choice([1, *state.holds][-4:]), ttl_ms=50),
    ]
    return chance.choice(rare)


@pytest.mark.slow
@pytest.mark.parametrize("lone_max", [2, lazy_module.UNINDEXED_MAX])
@pytest.mark.parametrize("seed", range(3))
def test_state_machine_gives_the_same_results_whether_held_locks_are_indexed_lazily_or_eagerly(
    seed: int, lone_max: int, monkeypatch: pytest.MonkeyPatch
):
    chance, eager, lazy = random.Random(seed), State(), State()
    for state in (eager, lazy):
        apply(state, c.BeginEpoch(epoch=1, version=6), 1)
    waited = 0
    for number in range(1, 3_000):
        commands = c.OpenNode(call=c.CallId(1, 1, 0)), command(chance, number, eager)
        entry = c.Batch(epoch=1, stamp_ms=number, commands=commands)
        monkeypatch.setattr(lazy_module, "UNINDEXED_MAX", 0)
        expected = apply(eager, entry, 1)
        monkeypatch.setattr(lazy_module, "UNINDEXED_MAX", lone_max)
        assert apply(lazy, entry, 1) == expected
        waited += len(lazy._lazy_index._unindexed) > 1
    assert waited > 100
    assert (list(lazy.all_records()), lazy.bytes) == (list(eager.all_records()), eager.bytes)
    assert list(lazy.invariants()) == []
