"""Checks that, in any order of arrival, no token passes that is lower than that of an earlier conflicting writer."""

import pickle
import subprocess
import sys
import threading
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from sqlalchemy import create_engine
from sqlalchemy.pool import StaticPool

from lockd_client import InvalidArgument, LockdError
from lockd_client.fence import (
    BadFence,
    DamagedMark,
    Fence,
    FenceBusy,
    FenceError,
    FenceRequired,
    StaleToken,
    TooManyNames,
)
from lockd_client.fence.file import FileMarks
from lockd_client.fence.marks import MemoryMarks, SlotMarks
from lockd_client.fence.sql import SqlMarks
from tests.client.fence.resources import FENCE, METADATA
from tests.support.cluster import ROOT

THREADS = 8

_rounds = count()

# Some names look like the key of another one's slot, and the long ones leave room for only some slot numbers, or none.
NAMES = ["a", "a1", "A", "a%", "a".ljust(502, "x"), "a".ljust(504, "x"), "a".ljust(506, "x")]
tokens = st.integers(1, 12) | st.integers(2**53 - 3, 2**53 - 1)
slots = st.none() | st.sampled_from([0, 1, 9, 64, 999, 4095])


@st.composite
def sequences(draw: st.DrawFn) -> list[tuple[str, int, bool, int | None]]:
    names = st.sampled_from(draw(st.lists(st.sampled_from(NAMES), min_size=1, max_size=2)))
    return draw(st.lists(st.tuples(names, tokens, st.booleans(), slots), min_size=4, max_size=14))


@pytest.fixture(params=["memory", "file", "sqlite", "postgresql", "mariadb"])
def marks(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[SlotMarks]:
    match request.param:
        case "memory":
            yield MemoryMarks()
            return
        case "file":
            yield FileMarks(tmp_path)
            return
        case "sqlite":
            engine = create_engine("sqlite://", poolclass=StaticPool)
        case server:
            engine = create_engine(request.getfixturevalue(server))
    METADATA.create_all(engine)
    yield SqlMarks(engine, FENCE)
    engine.dispose()


def passes(marks: SlotMarks, name: str, token: int, shared: bool = False, slot: int | None = None) -> int:
    """Checks a token, and returns 0 if it passed, or else the mark that rejected it."""
    try:
        marks.check(name, token, shared=shared, slot=slot)
    except StaleToken as error:
        return error.highest
    return 0


@pytest.mark.slow
@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(sequences())
def test_fencing_token_store_rejects_exactly_the_tokens_below_that_of_a_conflicting_writer(marks, sequence):
    """The model is a list of accepted writes. Two holders of one name conflict unless they have different slots."""
    this_round = next(_rounds)
    writes: list[tuple[str, int | None, int]] = []
    for name, token, shared, slot in sequence:
        conflicting = [each for of, at, each in writes if of == name and (None in (slot, at) or slot == at)]
        highest = max(conflicting, default=0)
        assert passes(marks, f"{this_round:05} {name}", token, shared, slot) == (highest if token < highest else 0)
        if token >= highest and not shared:
            writes.append((name, slot, token))


@pytest.fixture
def threads_take_turns_often() -> Iterator[None]:
    usual = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(usual)


def compete(marks: SlotMarks, name: str, hands: list[list[int]]) -> list[tuple[int, int]]:
    """Checks each list of tokens in its own thread. Returns each accepted token with the highest one accepted before
    it.
    """
    passed: list[tuple[int, int]] = []
    start = threading.Barrier(len(hands))

    def play(hand: list[int]) -> None:
        start.wait()
        for token in hand:
            floor = max((each for each, _ in passed), default=0)
            if not passes(marks, name, token):
                passed.append((token, floor))

    threads = [threading.Thread(target=play, args=(hand,)) for hand in hands]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return passed


@settings(max_examples=10, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(st.lists(st.lists(st.integers(1, 50), min_size=5, max_size=20), min_size=THREADS, max_size=THREADS))
@pytest.mark.slow
def test_concurrent_threads_never_get_a_lower_fencing_token_accepted_after_a_higher_one(
    tmp_path, threads_take_turns_often, hands
):
    for marks in (MemoryMarks(), FileMarks(tmp_path)):
        passed = compete(marks, f"round {next(_rounds)}", hands)
        assert [(token, floor) for token, floor in passed if token < floor] == []
        assert max(token for token, _ in passed) == max(map(max, hands))


def test_in_memory_fencing_token_store_compares_and_updates_atomically():
    marks, rival_s = MemoryMarks(), 0.2
    rival = threading.Thread(target=marks.check, args=("a", 7))

    class Name(str):
        """A lock name that lets a rival with a higher token run between the comparison and the update of the mark."""

        looks = 0

        def __hash__(self) -> int:
            self.looks += 1
            if self.looks == 2:
                rival.start()
                rival.join(rival_s)  # the rival blocks if the update is atomic
            return super().__hash__()

    marks.check(Name("a"), 5)
    rival.join()
    assert passes(marks, "a", 6) == 7


def test_full_in_memory_fencing_token_store_rejects_new_lock_names_and_evicts_nothing():
    marks = MemoryMarks(names_max=2)
    marks.check("a", 7)
    marks.check("b", 7)
    with pytest.raises(TooManyNames, match="names_max is 2"):
        marks.check("c", 7)
    marks.check("c", 7, shared=True)
    marks.check("a", 8)
    assert passes(marks, "a", 7) == 8


@pytest.mark.parametrize(("name", "token"), [("", 1), ("x" * 513, 1), ("a\n", 1), ("a", 0), ("a", 2**53), ("a", True)])
def test_fencing_api_rejects_invalid_lock_names_and_fencing_tokens(marks, name, token):
    with pytest.raises(InvalidArgument):
        marks.check(name, token)
    with pytest.raises(InvalidArgument):
        Fence(name, token)


@pytest.mark.parametrize(
    "error",
    [
        StaleToken("a", 1, 2),
        DamagedMark("/srv/a.fence"),
        FenceBusy("/srv/a after 2 s"),
        TooManyNames("names_max is 2"),
        BadFence("x"),
        FenceRequired(),
    ],
)
def test_fence_errors_share_a_base_class_and_can_be_pickled(error):
    assert isinstance(error, FenceError)
    assert isinstance(error, LockdError)
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), copy.reason, vars(copy)) == (type(error), str(error), error.reason, vars(error))
    assert error.reason.isupper()


@pytest.mark.slow
def test_file_and_web_fencing_modules_do_not_import_grpc_protobuf_or_sqlalchemy():
    modules = ", ".join(f"lockd_client.fence.{name}" for name in ("asgi", "errors", "file", "marks", "web", "wsgi"))
    program = f"import sys, {modules}; print(*{{name.partition('.')[0] for name in sys.modules}})"
    run = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=ROOT)
    assert set(run.stdout.split()) & {"google", "grpc", "sqlalchemy"} == set()


@pytest.mark.parametrize("name", ["gpu", "g" * 512])
def test_semaphore_fencing_token_is_checked_against_both_its_slot_and_the_whole_lock(marks, name):
    marks.check(name, 2)
    for slot, token in ((0, 9), (1, 5), (4095, 3), (0, 9)):
        marks.check(name, token, slot=slot)
    marks.check(name[:-1] + "x", 1, slot=0)
    for shared in (False, True):
        with pytest.raises(StaleToken, match="slot 1: token 4, the highest seen is 5") as raised:
            marks.check(name, 4, shared=shared, slot=1)
    assert pickle.loads(pickle.dumps(raised.value)).slot == 1  # The test has just pickled it.
    assert passes(marks, name, 8) == 9
    marks.check(name, 50)
    for slot in (0, 7):
        with pytest.raises(StaleToken, match="token 49, the highest seen is 50"):
            marks.check(name, 49, slot=slot)


@pytest.mark.parametrize("slot", [-1, 4096, True, "0", (0,)])
def test_fencing_token_store_rejects_an_invalid_semaphore_slot_number(slot, tmp_path):
    for marks in (MemoryMarks(), FileMarks(tmp_path)):
        with pytest.raises(InvalidArgument, match="slot must be one number from 0 to 4095"):
            marks.check("gpu", 1, slot=slot)
    assert not list(tmp_path.iterdir())
