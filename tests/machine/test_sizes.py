"""Compares the state's estimate of its memory with what Python really allocates."""

import gc
import tracemalloc
from collections.abc import Callable
from itertools import count

import pytest

from lockd.machine import commands as c
from lockd.machine.apply import apply
from lockd.machine.constants import RECORD_KEEP_MS
from lockd.machine.state import State
from lockd.raft import codec
from tests.machine.driver import call, cancel, free_key, lock, open_session, request, unlock, whole

MANY = 200
_numbers = count(10**6)


def text(length: int) -> str:
    """Returns a different string each time, because equal strings could share their memory."""
    return f"{next(_numbers):0{length}d}"


def waiting() -> list[c.Command]:
    name = text(12)
    return [lock(name), lock(name, wait_ms=-1, agent=text(9))]


def refused() -> list[c.Command]:
    name = text(400)
    return [lock(name), lock(name)]


def held_back() -> list[c.Command]:
    name = text(50)
    return [
        lock(name, once=c.Once("cancelled", 1_000, period_ms=1_000)),
        c.CancelRun(call=call(), request=request(), name=name, key="cancelled", reason=text(400), owner=text(20)),
        c.SetPause(call=call(), request=request(), name=name, duration_ms=1_000, reason=text(400), owner=text(20)),
        lock(name, once=c.Once("skipped", 1_000, period_ms=1_000)),
    ]


def credential() -> c.CreateCredential:
    return c.CreateCredential(
        call=call(),
        request=request(),
        name="ci",
        role=c.Role.LOCK,
        prefixes=tuple(text(30) for _ in range(10)),
        sha256=text(32).encode(),
    )


KINDS: dict[str, Callable[[], list[c.Command]]] = {
    "holds": lambda: [lock(text(12), ttl_ms=60_000, owner=text(20))],
    "holds with long texts": lambda: [lock(text(512), reason=text(512), metadata=((text(2000), text(2000)),))],
    "holds with texts beyond ASCII": lambda: [lock(text(12), reason="𝄞" + text(400))],
    "holds with much metadata": lambda: [lock(text(9), metadata=tuple((text(9), text(9)) for _ in range(90)))],
    "sets": lambda: [lock(*(text(12) for _ in range(64)))],
    "runs": lambda: [lock(text(50), once=c.Once(text(64), 1_000, period_ms=1_000), owner=text(20))],
    "cancelled runs and paused jobs": held_back,
    "waits": waiting,
    "sessions": lambda: [open_session(owner=text(20))],
    "requests that were refused": refused,
    "requests that were cancelled": lambda: [cancel(free_key(text(60).encode()))],
    "names with ids": lambda: [c.Register(call=call(), kind=c.RegistryKind.RESOURCE, name=text(100))],
    "tokens": lambda: [credential()],
}


def begun() -> State:
    state = State()
    apply(state, c.BeginEpoch(epoch=1, version=1), 1)
    run(state, c.OpenNode(call=call()))
    return state


def run(state: State, *commands: c.Command, at: int = 0) -> None:
    apply(state, c.Batch(epoch=1, stamp_ms=at, commands=commands), 1)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_estimated_state_size_approximates_measured_memory(kind: str) -> None:
    state = begun()
    for _ in range(MANY):
        run(state, *KINDS[kind]())
    image = dict(map(codec.encode_change, whole(state)))
    gc.collect()
    tracemalloc.start()
    try:
        _empty = State()  # The estimate leaves out this fixed cost.
        fixed, _ = tracemalloc.get_traced_memory()
        restored = State.restored(codec.decode_records((key, value or b"") for key, value in image.items()))
        gc.collect()
        taken = tracemalloc.get_traced_memory()[0] - 2 * fixed
    finally:
        tracemalloc.stop()
    assert restored.bytes == state.bytes
    assert 0.9 * taken < state.bytes < 2.2 * taken


def test_state_size_returns_to_its_initial_value_after_everything_ends() -> None:
    """A state that is empty again has the same size as at the start."""
    state = begun()
    before = state.bytes
    asked = lock("a", "b", ttl_ms=5_000, reason="why", metadata=(("k", "v"),), agent="x")
    session = open_session(5_000, owner="ann")
    waits = lock("a", wait_ms=1_000, owner="bob", agent="y")
    entry = c.Register(call=call(), kind=c.RegistryKind.RESOURCE, name="a")
    run(state, asked, session, waits, lock("a"), lock("c", lock_delay_ms=1_000), entry)
    run(state, c.Release(call=call(), request=request(), token=2, force=True), unlock(99, name="a"))
    assert state.bytes > before
    run(state, at=20_000)
    for at in (2 * RECORD_KEEP_MS, 4 * RECORD_KEEP_MS):
        run(state, c.Unregister(call=call(), kind=c.RegistryKind.RESOURCE, id=1), c.OpenNode(call=call()), at=at)
    assert [len(rows) for rows in (state.holds, state.waiters, state.records, state.registry)] == [0, 0, 0, 0]
    assert state.bytes == before
