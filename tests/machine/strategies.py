"""Generates commands and damaged encodings for property-based tests."""

from contextlib import suppress
from enum import Enum
from functools import cache
from itertools import count
from types import UnionType
from typing import Any, get_args, get_origin, get_type_hints

from hypothesis import strategies as st

from lockd.machine import commands as c
from lockd.machine.outcomes import RECORDED
from lockd.raft.errors import CodecError

COMMANDS = get_args(c.Command)
uint32s = st.integers(0, 2**32 - 1)
uint64s = st.integers(0, 2**64 - 1)
texts = st.text(max_size=20)
blobs = st.binary(max_size=40)
NARROWER = {
    "node": uint32s,
    "part": uint32s,
    "version": uint32s,
    "limit": uint32s,
    "take": uint32s,
    "max_attempts": uint32s,
    "size": uint32s,
    "wait_ms": st.integers(-(2**63), 2**63 - 1),
    "stop_ms": st.integers(-(2**63), 2**63 - 1),
}
PLAIN: dict[object, st.SearchStrategy[Any]] = {int: uint64s, str: texts, bytes: blobs, bool: st.booleans()}


def has_fields(hint: object) -> bool:
    return hasattr(hint, "__struct_fields__") or hasattr(hint, "_fields")


def fields_of(value_type: Any) -> dict[str, Any]:
    """Returns the types of the fields of a Struct or a named tuple."""
    hints = get_type_hints(value_type)
    names = value_type._fields if hasattr(value_type, "_fields") else value_type.__struct_fields__
    return {name: hints[name] for name in names}


@cache
def values(hint: Any, name: str = "") -> st.SearchStrategy[Any]:
    """Returns a Hypothesis strategy for values of this type in a field of this name."""
    if name in NARROWER:
        return NARROWER[name]
    if name in ("held", "slots") and hint == tuple[int, ...]:
        return st.lists(uint32s, max_size=3).map(tuple)
    if name == "outcome":
        return st.sampled_from(list(RECORDED))
    if hint in PLAIN:
        return PLAIN[hint]
    if has_fields(hint):
        return st.builds(hint, **{field: values(of, field) for field, of in fields_of(hint).items()})
    if isinstance(hint, UnionType):
        return st.one_of(*[st.none() if part is type(None) else values(part) for part in get_args(hint)])
    if get_origin(hint) is tuple:
        first, *rest = get_args(hint)
        if rest == [...]:
            return st.lists(values(first), max_size=3).map(tuple)
        return st.tuples(values(first), *map(values, rest))
    return st.sampled_from(hint)


commands = st.one_of(*map(values, COMMANDS))


def filled(hint: Any, name: str = "", numbers: Any = None) -> Any:
    """Builds a value in which no field has its default, and all numbers and strings differ."""
    numbers = numbers or count(1)
    if name == "outcome":
        return list(RECORDED)[-1]
    if hint is bool:
        return True
    if hint in PLAIN:
        number = next(numbers)
        return {int: number, str: f"text {number}", bytes: b"blob %d" % number}[hint]
    if has_fields(hint):
        return hint(**{field: filled(of, field, numbers) for field, of in fields_of(hint).items()})
    if isinstance(hint, UnionType):
        return filled(next(part for part in get_args(hint) if part is not type(None)), "", numbers)
    if get_origin(hint) is tuple:
        parts = get_args(hint)
        return tuple(filled(part, "", numbers) for part in (parts[:1] * 2 if parts[-1] is ... else parts))
    assert issubclass(hint, Enum)
    in_packed_txt = {c.Mode: c.Mode.SHARED, c.QuotaResource: c.QuotaResource.SESSIONS}
    return in_packed_txt.get(hint, list(hint)[-1])


def read(decode, data):
    """Decodes the bytes. Any exception other than CodecError fails the test."""
    with suppress(CodecError):
        decode(data)


@st.composite
def damaged(draw, data):
    """Generates an encoding that is truncated, or has bytes changed or inserted."""
    data = bytearray(data)
    for _ in range(draw(st.integers(1, 3))):
        at = draw(st.integers(0, len(data)))
        match draw(st.sampled_from(["cut", "change", "put"])):
            case "cut":
                del data[at:]
            case "change" if at < len(data):
                data[at] = draw(st.integers(0, 255))
            case _:
                data[at:at] = draw(st.binary(max_size=9))
    return bytes(data)
