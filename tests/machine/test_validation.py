"""Tests the leader's validation of proposals: a valid command can be applied and stored, and no other
enters the log.
"""

from typing import Any, get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lockd.machine import commands as c
from lockd.machine.apply import COMMANDS, apply, validation_error
from lockd.machine.state import State
from lockd.machine.validation import DURATION_MAX_MS, SEQUENCE_MAX
from lockd.raft import codec
from lockd.raft.errors import CodecError

NODE = 2
CALL = c.CallId(NODE, 7, 1)
U64 = 2**64 - 1


def sequence(number: int) -> c.Key:
    return c.Key("ann", c.CLIENT_ID + bytes(16) + number.to_bytes(8, "big"))


def request(key: c.Key | None = None, answered: c.Answered | None = None) -> c.Request:
    return c.Request(key or sequence(9), b"asked", U64, answered)


def acquire(*names: str, **fields: Any) -> c.Acquire:
    wants = tuple(c.Want(name, c.Mode.EXCLUSIVE) for name in names)
    merged: dict[str, Any] = {"call": CALL, "request": request(), "wants": wants} | fields
    return c.Acquire(**merged)


UNSOUND = [
    acquire("a", request=request(answered=c.Answered(5, ((5, U64),)))),
    acquire("a", request=request(answered=c.Answered(U64))),
    acquire("a", request=request(answered=c.Answered(0, ((10, 5), (0, 2**40))))),
    acquire("a", request=request(c.Key("ann", c.FREE_ID + b"free"), c.Answered(5))),
    acquire("a", request=request(sequence(U64))),
    acquire("a", request=request(c.Key("ann", b""))),
    acquire("a", request=request(c.Key("ann", c.FREE_ID))),
    acquire("a", request=request(c.Key("ann", b"\x02other"))),
    acquire("a", request=request(c.Key("ann", c.CLIENT_ID + bytes(99)))),
    acquire("a", ttl_ms=U64),
    acquire("a", wait_ms=2**63 - 1),
    acquire("a", lock_delay_ms=U64),
    acquire("a", session=1, ttl_ms=5_000),
    acquire("a", reentrant=True),
    acquire("a", "b", session=1, agent="x", reentrant=True),
    acquire(),
    acquire(""),
    acquire("a", "a"),
    acquire(*map(str, range(65))),
    c.OpenSession(call=CALL, request=request(), ttl_ms=U64),
    c.Renew(call=CALL, caller="", token=1, ttl_ms=U64),
    c.Release(call=CALL, request=request(c.Key("ann", b"")), token=1),
    c.Cancel(call=CALL, key=c.Key("ann", b"")),
    c.Withdraw(call=CALL, key=c.Key("ann", b"\x02"), ended=CALL),
]


@pytest.mark.parametrize("command", UNSOUND)
def test_invalid_command_is_rejected_as_a_proposal(command: c.Command):
    with pytest.raises(CodecError, match=f"^{type(command).__name__}: [a-z_]+:"):
        codec.decode_proposal(codec.encode_command(command), NODE)


def test_proposal_with_another_nodes_call_id_is_rejected():
    """Otherwise a node could make another node's callers receive answers to requests that they never sent."""
    with pytest.raises(CodecError, match="a call of node 2"):
        codec.decode_proposal(codec.encode_command(acquire("a")), 3)


def test_proposed_command_too_large_for_a_log_entry_is_rejected():
    large = acquire("a", owner="o" * codec.COMMAND_BYTES_MAX)
    with pytest.raises(CodecError, match="a command has 20962.. bytes; the limit is 2096128"):
        codec.decode_proposal(codec.encode_command(large), NODE)


@pytest.mark.parametrize(
    "command",
    [
        acquire("a", ttl_ms=DURATION_MAX_MS, wait_ms=-(2**63), lock_delay_ms=60_000),
        acquire(*map(str, range(64)), request=request(answered=c.Answered(0, ((3, 4), (6, SEQUENCE_MAX))))),
        acquire("a", session=1, agent="x", reentrant=True),
        c.OpenNode(call=CALL),
        c.Barrier(call=CALL),
        c.Release(call=CALL, request=request(), token=U64),
    ],
)
def test_commands_that_a_node_proposes_for_itself_pass_validation(command: c.Command):
    assert validation_error(command) == ""
    assert codec.decode_proposal(codec.encode_command(command), NODE) == command


numbers = st.sampled_from([0, 1, 2, 5_000, 2**31, 2**53, 2**53 + 1, 2**63 - 1, 2**63, U64])
names = st.sampled_from(["", "a", "b", "c"])
keys = st.builds(
    c.Key,
    st.sampled_from(["", "ann"]),
    st.one_of(
        st.binary(max_size=3),
        st.builds(lambda number: c.CLIENT_ID + bytes(16) + number.to_bytes(8, "big"), numbers),
    ),
)
ranges = st.lists(st.tuples(numbers, numbers), max_size=3).map(tuple)
requests = st.builds(
    c.Request, keys, st.just(b"asked"), st.just(U64), st.one_of(st.none(), st.builds(c.Answered, numbers, ranges))
)
wants = st.lists(st.builds(c.Want, names, st.sampled_from(c.Mode)), max_size=3).map(tuple)
calls = st.builds(c.CallId, st.just(NODE), st.sampled_from([1, 7]), numbers)
slot_counts = st.sampled_from([0, 1, 2, 4_096, 4_097])
slots = st.builds(c.Slots, st.just("a"), slot_counts, slot_counts).map(lambda slots: (slots,))
for_slots = st.just((c.Want("a", c.Mode.SLOTS),))
tokens = st.integers(0, 4)
commands = st.one_of(
    st.builds(c.Acquire, call=calls, request=requests, wants=for_slots, slots=slots, agent=names, wait_ms=st.just(-1)),
    st.builds(c.Convert, call=calls, request=requests, token=tokens, wants=wants),
    st.builds(c.Convert, call=calls, request=requests, token=tokens, wants=for_slots, slots=slots),
    st.builds(
        c.TakeOver, call=calls, request=requests, token=tokens, ttl_ms=numbers, session=tokens, lock_delay_ms=numbers
    ),
    st.builds(c.Ask, call=calls, token=tokens),
    st.builds(c.SetSize, call=calls, request=requests, name=names, size=slot_counts),
    st.builds(c.ListSizes, call=calls, prefix=names, limit=st.sampled_from([0, 1, 2**32 - 1])),
    st.builds(
        c.Acquire,
        call=calls,
        request=requests,
        wants=wants,
        attempt=numbers,
        session=st.integers(0, 3),
        agent=names,
        ttl_ms=numbers,
        wait_ms=st.sampled_from([0, -1, 1, 5_000, 2**53, 2**63 - 1, -(2**63)]),
        lock_delay_ms=st.sampled_from([0, 1, 60_000, U64]),
        reentrant=st.booleans(),
        by_name=st.booleans(),
    ),
    st.builds(
        c.Release,
        call=calls,
        request=requests,
        token=st.integers(0, 4),
        name=names,
        session=st.integers(0, 3),
        agent=names,
        by_name=st.booleans(),
        force=st.booleans(),
    ),
    st.builds(c.Cancel, call=calls, key=keys),
    st.builds(c.Withdraw, call=calls, key=keys, ended=calls),
    st.builds(c.Renew, call=calls, token=st.integers(0, 4), ttl_ms=numbers),
    st.builds(c.OpenSession, call=calls, request=requests, ttl_ms=numbers),
    st.builds(c.KeepAlive, call=calls, caller=st.sampled_from(["", "ann"]), session=st.integers(0, 3)),
    st.builds(c.CloseSession, call=calls, caller=st.sampled_from(["", "ann"]), session=st.integers(0, 3)),
    st.builds(c.OpenNode, call=calls),
    st.builds(c.Get, call=calls, name=names, limit=st.sampled_from([0, 1, 2**32 - 1])),
    st.builds(c.ListHolds, call=calls, prefix=names, limit=st.sampled_from([0, 1, 2**32 - 1])),
    st.builds(c.Register, call=calls, kind=st.sampled_from(c.RegistryKind), name=names),
    st.builds(
        c.ListRegistered, call=calls, kind=st.sampled_from(c.RegistryKind), after=numbers, limit=st.integers(0, 2)
    ),
    st.builds(c.IsLocked, call=calls, name=names),
    st.builds(c.CheckToken, call=calls, name=names, token=numbers),
    st.builds(c.Barrier, call=calls),
    st.builds(c.Unregister, call=calls, kind=st.sampled_from(c.RegistryKind), id=st.integers(0, 3)),
)


@pytest.mark.slow
@settings(deadline=None)
@given(entries=st.lists(st.tuples(numbers, st.lists(commands, max_size=6)), max_size=6))
def test_any_valid_command_can_be_applied_and_stored(entries: list[tuple[int, list[c.Command]]]):
    """The timestamps come from a leader, which counts from the cluster clock, so they stay far from overflowing."""
    state = State()
    apply(state, c.BeginEpoch(epoch=1, version=1), 1)
    apply(state, c.Batch(epoch=1, stamp_ms=0, commands=(c.OpenNode(call=CALL),)), 1)
    for stamp_ms, proposed in entries:
        sound = tuple(command for command in proposed if not validation_error(command))
        apply(state, c.Batch(epoch=1, stamp_ms=min(stamp_ms, 2**53), commands=sound), 1)
        image = dict(map(codec.encode_change, state.all_records()))
        assert list(state.invariants()) == []
        stored = ((key, value or b"") for key, value in image.items())
        assert list(State.restored(codec.decode_records(stored)).all_records()) == list(state.all_records())


def test_every_command_has_one_handler():
    assert set(COMMANDS) == set(get_args(c.Command))
    assert all(bool(handler.change) != bool(handler.read) for handler in COMMANDS.values())
