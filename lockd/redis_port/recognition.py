"""Recognises a hand-written lock script by what it does, whatever its layout.

A lock script meets one of three cases: its key is free, has the caller's value, or has another. This module traces the
whole script once for each case, without its arguments and without any lock. The script is recognised if each trace has
a fixed result, and it does nothing but take a free key, or release or extend one that has the caller's value.
"""

import operator
from collections import ChainMap
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from lockd.redis_port import lua
from lockd.redis_port.errors import shown
from lockd.redis_port.lua import Argument, NotRecognised
from lockd.redis_port.resp import OK, Status

_ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_UNITS_MS = {b"EX": 1000, b"PX": 1, b"EXPIRE": 1000, b"PEXPIRE": 1, b"SETEX": 1000, b"PSETEX": 1}


class Case(Enum):
    """Lists the states in which a script can find its key."""

    FREE = auto()
    OWN = auto()
    OTHER = auto()


class Effect(Enum):
    """Lists what a script can do to its key."""

    NONE = auto()
    TAKE = auto()
    TAKE_WITHOUT_TTL = auto()
    EXTEND = auto()
    RELEASE = auto()


@dataclass(frozen=True, slots=True)
class Number:
    """An argument that the script converts to a number, and multiplies by a constant."""

    argument: Argument
    factor: int = 1


@dataclass(frozen=True, slots=True)
class _Stored:
    """The value that GET has found."""

    is_own: bool


class Ttl(NamedTuple):
    """Says where a script gets its TTL, and in which unit."""

    amount: Argument | Number | int
    unit_ms: int


Result = None | int | bytes | Status | Argument
_Value = Result | bool | Number | _Stored
_Scope = ChainMap[bytes, list[_Value]]


class Form(NamedTuple):
    """Describes all that a recognised script does."""

    key: Argument
    value: Argument | bytes
    ttl: Ttl | None
    needs_positive_ttl: bool
    arguments: frozenset[Argument]
    """The arguments that the script reads."""
    effects: dict[Case, Effect]
    results: dict[Case, Result]


def recognise(text: bytes) -> Form:
    """Returns what a script does. Raises NotRecognised unless it only takes, checks, extends or releases one lock."""
    block, usage = lua.parse(text), _Usage()
    traces = {case: _Trace(case, usage) for case in Case}
    results = {case: trace.result(block) for case, trace in traces.items()}
    effects = {case: trace.effect for case, trace in traces.items()}
    if effects[Case.OTHER] is not Effect.NONE:
        raise NotRecognised("it changes a key that has another holder's value")
    if usage.key is None or usage.value is None:
        raise NotRecognised("it neither sets nor compares the value of a key")
    if effects[Case.FREE] is not Effect.NONE and effects[Case.OWN] is Effect.RELEASE:
        raise NotRecognised("it both takes and releases its key")
    needs_positive_ttl = usage.has_set_ttl or effects[Case.FREE] is Effect.TAKE
    return Form(usage.key, usage.value, usage.ttl, needs_positive_ttl, frozenset(usage.arguments), effects, results)


@dataclass(slots=True)
class _Usage:
    """Collects what a script uses in all its traces. It may have only one key, one value and one TTL."""

    key: Argument | None = None
    value: Argument | bytes | None = None
    ttl: Ttl | None = None
    has_set_ttl: bool = False
    arguments: set[Argument] = field(default_factory=set)

    def note_key(self, key: _Value) -> None:
        if not isinstance(key, Argument):
            raise NotRecognised("it uses a key that is not one of its arguments")
        self.key = _only(self.key, key, "key")

    def note_value(self, value: _Value) -> None:
        if type(value) is int:
            value = b"%d" % value
        if not isinstance(value, Argument | bytes):
            raise NotRecognised("it uses a value that is neither an argument nor a constant")
        self.value = _only(self.value, value, "value")

    def note_ttl(self, amount: _Value, unit_ms: int) -> None:
        if isinstance(amount, bytes) and amount.isdigit() and not amount.startswith(b"0") and len(amount) < 16:
            amount = int(amount)
        if isinstance(amount, bool) or not isinstance(amount, Argument | Number | int):
            raise NotRecognised("it uses a TTL that is neither an argument nor an integer")
        self.ttl = _only(self.ttl, Ttl(amount, unit_ms), "TTL")


def _only[T](known: T | None, found: T, what: str) -> T:
    if known is not None and known != found:
        raise NotRecognised(f"it uses more than one {what}")
    return found


class _Trace:
    """Follows a script for one case. Raises NotRecognised as soon as its path depends on anything but that case."""

    def __init__(self, case: Case, usage: _Usage) -> None:
        self._case, self._usage = case, usage
        self.effect = Effect.NONE

    def result(self, block: lua.Block) -> Result:
        """Returns the script's result, converted as Redis does it."""
        (value,) = self._block(block, ChainMap()) or (None,)
        if isinstance(value, bool):
            return 1 if value else None
        if isinstance(value, Number | _Stored):
            raise NotRecognised("it returns a value that it has read or computed")
        return value

    def _block(self, block: lua.Block, outer: _Scope) -> tuple[_Value] | None:
        """Returns the value that the block returns in a tuple, or None if the script goes on after it."""
        scope = outer.new_child()
        for statement in block:
            match statement:
                case lua.Return(value):
                    return (self._value(value, scope),)
                case lua.If(condition, then, otherwise):
                    if returned := self._block(then if _is_true(self._value(condition, scope)) else otherwise, scope):
                        return returned
                case lua.Assignment(name, value, is_declaration=True):
                    scope[name] = [self._value(value, scope)]
                case lua.Assignment(name, value):
                    _cell(scope, name)[0] = self._value(value, scope)
                case lua.Operation():
                    self._value(statement, scope)
        return None

    def _value(self, expression: lua.Expression, scope: _Scope) -> _Value:
        match expression:
            case lua.Constant(value):
                return value
            case lua.Variable(name):
                return _cell(scope, name)[0]
            case Argument():
                self._usage.arguments.add(expression)
                return expression
            case lua.Operation("and" | "or" as name, (left, right)):
                first = self._value(left, scope)
                return self._value(right, scope) if _is_true(first) == (name == "and") else first
        return self._apply(expression.name, [self._value(operand, scope) for operand in expression.operands])

    def _apply(self, name: str, operands: list[_Value]) -> _Value:
        match name, operands:
            case "call", [bytes(command), *arguments]:
                return self._command(command.upper(), arguments)
            case "not", [value]:
                return not _is_true(value)
            case "==" | "~=", [left, right]:
                return self._are_equal(left, right) == (name == "==")
            case "<" | "<=" | ">" | ">=", [int(left), int(right)] if type(left) is type(right) is int:
                return bool(_ORDERS[name](left, right))
            case "ok", [Status(text)]:
                return text.encode()
            case "tostring", [Argument() | bytes() | _Stored() as text]:
                return text
            case "tonumber", [Argument() as argument]:
                return Number(argument)
            case "tonumber", [int(number)] if type(number) is int:
                return number
            case "*", [Argument() as argument, int(factor)] | [Number(argument, 1), int(factor)] if factor > 1:
                return Number(argument, factor)
        raise NotRecognised(f"lockd cannot tell the result of its '{name}'")

    def _are_equal(self, left: _Value, right: _Value) -> bool:
        if _lua_type(left) != _lua_type(right):
            return False
        for stored, other in (left, right), (right, left):
            if isinstance(stored, _Stored):
                self._usage.note_value(other)
                return stored.is_own
        if not isinstance(left, int | bytes | None) or not isinstance(right, int | bytes | None):
            raise NotRecognised("it has a comparison that depends on its arguments")
        return left == right

    # -- Redis commands

    def _command(self, name: bytes, arguments: list[_Value]) -> _Value:
        if self.effect is Effect.EXTEND:  # With a TTL below 1, the key would be gone.
            raise NotRecognised("it has further commands after it has extended its key")
        is_held = self._case is not Case.FREE
        match name, arguments[1:]:
            case b"GET", []:
                result: _Value = is_held and _Stored(is_own=self._case is Case.OWN)
            case b"EXISTS", []:
                result = int(is_held)
            case b"DEL" | b"UNLINK", []:
                if is_held:
                    self._change(Effect.RELEASE, Case.FREE)
                result = int(is_held)
            case b"EXPIRE" | b"PEXPIRE", [ttl]:
                self._usage.note_ttl(ttl, _UNITS_MS[name])
                if self.effect is Effect.TAKE_WITHOUT_TTL:
                    self.effect = Effect.TAKE
                elif is_held:
                    self._change(Effect.EXTEND, self._case)
                result = int(is_held)
            case b"SETNX", [value]:
                result = int(self._set(value, [b"NX"]))
            case b"SETEX" | b"PSETEX", [ttl, value]:
                result = self._set(value, [b"EX" if name == b"SETEX" else b"PX", ttl]) and OK
            case b"SET", [value, *options]:
                result = self._set(value, options) and OK
            case _:
                raise NotRecognised(f"it calls {shown(name)} with {len(arguments)} arguments")
        self._usage.note_key(arguments[0] if arguments else None)
        return result

    def _set(self, value: _Value, options: list[_Value]) -> bool:
        """Traces a SET, and returns whether it writes."""
        self._usage.note_value(value)
        condition, has_ttl, words = b"", False, iter(options)
        for option in words:
            word = option.upper() if isinstance(option, bytes) else b""
            if word in (b"NX", b"XX") and not condition:
                condition = word
            elif word in (b"EX", b"PX") and not has_ttl:
                self._usage.note_ttl(next(words, None), _UNITS_MS[word])
                has_ttl = self._usage.has_set_ttl = True
            else:
                raise NotRecognised("it gives SET other options than NX or XX, and EX or PX")
        is_held = self._case is not Case.FREE
        if condition == (b"NX" if is_held else b"XX"):
            return False
        if not is_held:
            self._change(Effect.TAKE if has_ttl else Effect.TAKE_WITHOUT_TTL, Case.OWN)
        elif has_ttl:
            self._change(Effect.EXTEND, Case.OWN)
        else:
            raise NotRecognised("it overwrites a key that is held")
        return True

    def _change(self, effect: Effect, case: Case) -> None:
        if self.effect is not Effect.NONE:
            raise NotRecognised("it changes its key twice")
        self.effect, self._case = effect, case


def _cell(scope: _Scope, name: bytes) -> list[_Value]:
    """Returns the list that holds the value of a local variable."""
    if name not in scope:
        raise NotRecognised(f"it uses {shown(name)}, which is not a local variable")
    return scope[name]


def _is_true(value: _Value) -> bool:
    _lua_type(value)
    return value is not None and value is not False


def _lua_type(value: _Value) -> type:
    """Returns a class that stands for the Lua type of a value."""
    if isinstance(value, Number):  # It is nil if the argument is not a number.
        raise NotRecognised("it has a condition that depends on its arguments")
    return bytes if isinstance(value, Argument | _Stored) else type(value)
