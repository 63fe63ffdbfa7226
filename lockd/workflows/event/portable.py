"""Converts arbitrary parsed JSON into values that protobuf and every job database can hold.

Job outputs and the inputs of foreign eHive jobs are written by other programs, and protobuf parsers refuse deeply
nested messages. One such value must not make a whole list unreadable.
"""

import json
import math
from typing import Any, Final

from lockd.workflows.passwords import mask_passwords

EXACT_MAX: Final = 2**53  # a double, the only number in protobuf's Struct, holds every integer up to this one

# Protobuf parsers accept 100 nested messages. The Job message takes one, a JSON object three (Struct, map entry and
# Value), and an array two (ListValue and Value).
_MESSAGE_LEVELS: Final = 99
_OBJECT_LEVELS: Final = 3
_ARRAY_LEVELS: Final = 2


def portable(value: Any, depth_max: int = _MESSAGE_LEVELS) -> Any:
    """Returns a copy in which strings replace what cannot be represented.

    NaN, the infinities and integers beyond 2^53 become strings. So does an object or array that is nested too deeply
    for protobuf, or more than `depth_max` times: the string holds its JSON. Lone surrogates are escaped.
    """
    return _convert(value, depth_max, _MESSAGE_LEVELS)


def is_same_json(one: Any, other: Any) -> bool:
    """Compares two values, but ignores the last digit of a fraction, which MySQL's JSON type may have changed."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(is_same_json(each, other[key]) for key, each in one.items())
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(is_same_json, one, other, strict=True))
    if isinstance(one, float) and isinstance(other, float):
        return math.isclose(one, other, rel_tol=1e-15)
    return bool(one == other)


def _convert(value: Any, depth_left: int, levels_left: int) -> Any:
    match value:
        case str():
            return value if value.isascii() else value.encode(errors="backslashreplace").decode()
        case float() if not math.isfinite(value):
            return json.dumps(value)
        case int() if abs(value) > EXACT_MAX:
            return str(value)
        case dict() if depth_left and levels_left >= _OBJECT_LEVELS:
            left = depth_left - 1, levels_left - _OBJECT_LEVELS
            return {_convert(key, *left): _convert(each, *left) for key, each in value.items()}
        case list() if depth_left and levels_left >= _ARRAY_LEVELS:
            return [_convert(each, depth_left - 1, levels_left - _ARRAY_LEVELS) for each in value]
        case dict() | list():
            try:
                return json.dumps(mask_passwords(value))
            except RecursionError:
                return "(nested too deeply to be shown)"
    return value
