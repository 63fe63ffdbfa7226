"""Validates submitted events, without any I/O."""

import json
import math
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from lockd.workflows.event.lookups import Lookups, Process
from lockd.workflows.event.portable import EXACT_MAX
from lockd.workflows.jobs.values import Rejected

EVENT_MAX: Final = 3_000_000  # bytes of JSON, which fit into one gRPC response and one packet of MySQL 5.7
GENOME_MAX: Final = 255  # bytes
DEPTH_MAX: Final = 50
KEY_MAX: Final = 1000  # characters; protobuf's JSON parser copies a key for each item beneath it

_NAME_MAX: Final = 100  # characters of a field name or a value in an error message
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
# eHive's Params.pm substitutes #name#, #method:name# and #expr(...)expr#. Each half of an expression is refused too,
# because a pipeline may join two fields. Which non-ASCII characters are letters depends on the version of Perl.
_SUBSTITUTION: Final = re.compile(r"#[0-9A-Za-z_:\x80-\U0010ffff]++#|#expr\(|\)expr#")

Path = tuple[str | int, ...]


def validate(given: Mapping[str, Any], depth_max: int = DEPTH_MAX) -> dict[str, Any]:
    """Validates an event and returns it in a normal form that is the same for every API. Raises Rejected.

    The time that this takes is limited by EVENT_MAX, however large the event is.
    """
    if not isinstance(given, Mapping):
        raise Rejected("event", "must be an object with type and genome")
    event: dict[str, Any] = _Normalizer(depth_max).value(given, ())
    for name in ("type", "genome"):
        value = event.get(name)
        if value is None or value == "":
            raise Rejected(name, "is missing")
        if not isinstance(value, str):
            raise Rejected(name, "must be a JSON string")
        if value != value.strip() or not value.isprintable():
            raise Rejected(name, "must be printable and have no leading or trailing spaces")
    if (size := len(event["genome"].encode())) > GENOME_MAX:
        raise Rejected("genome", f"has {size} bytes; the limit is {GENOME_MAX}")
    if (size := len(json.dumps(event))) > EVENT_MAX:
        raise Rejected("event", f"has {size} bytes as JSON; the limit is {EVENT_MAX}")
    return event


def check_numbers(event: Mapping[str, Any]) -> None:
    """Raises Rejected for an integer that would be rounded in a Struct. The event must have passed validate()."""
    for path, value in _leaves(event, ()):
        if isinstance(value, int) and abs(value) > EXACT_MAX:
            raise Rejected(_name(path), "is an integer beyond 2^53, which would be rounded; send it as a string")


def check_event_id(event: Mapping[str, Any]) -> None:
    """Raises Rejected if an event that came as a Struct has an event_id that may have been rounded.

    Two events whose ids were rounded to the same number would be taken for one, and the second would never run.
    """
    for path, value in _leaves(event.get("event_id"), ("event_id",)):
        if isinstance(value, int | float) and abs(value) >= EXACT_MAX:
            raise Rejected(_name(path), "is 2^53 or more, so it may have been rounded; send it as a string")


def check_for_ehive(event: Mapping[str, Any]) -> None:
    """Raises Rejected if an eHive worker would evaluate a key or a value of the event.

    Escaping is no remedy. eHive substitutes again whenever a value flows into another job, so an escaped expression
    would be run one job later.
    """
    for path, value in _leaves(event, ()):
        if isinstance(value, str) and (match := _SUBSTITUTION.search(value)):
            # The match is not quoted, because it may be part of a password.
            found = f"has #name# or part of #expr(...)expr# at character {match.start() + 1}"
            raise Rejected(_name(path), f"{found}, which eHive would evaluate; remove or replace a # sign")


def processes_of(event: Mapping[str, Any], lookups: Lookups) -> tuple[Process, ...]:
    """Returns the processes that an event starts. Raises Rejected if its type or one of them is not configured."""
    if event["type"] not in lookups.types:
        raise Rejected(
            "type", f"{event['type'][: 2 * _NAME_MAX]!r} is unknown; the types are {', '.join(lookups.types) or 'none'}"
        )
    try:
        return lookups.of(event["type"])
    except KeyError as error:
        reason = f"{event['type']} needs the process {error.args[0]}, which is not in the process lookup file"
        raise Rejected("type", reason) from None


class _Normalizer:
    """Copies a value that JSON can hold, and stops as soon as it is certain to exceed EVENT_MAX."""

    def __init__(self, depth_max: int) -> None:
        self._depth_max = depth_max
        self._size = 0  # a lower bound of the size as JSON

    def value(self, value: Any, path: Path) -> Any:
        if len(path) > self._depth_max:
            raise Rejected(_name(path[:1]), f"is nested more than {self._depth_max} levels deep")
        self._size += 2 + len(value) if isinstance(value, str) else 2
        if self._size > EVENT_MAX:
            raise Rejected("event", f"has more than the limit of {EVENT_MAX} bytes as JSON")
        match value:
            case None | bool() | int():
                return value
            case float():
                if not math.isfinite(value):
                    raise Rejected(_name(path), f"is not a valid JSON number ({json.dumps(value)}); use null")
                return int(value) if value.is_integer() and abs(value) <= EXACT_MAX else value
            case str():
                if _SURROGATE.search(value):
                    raise Rejected(_name(path), "contains a lone surrogate")
                return value
            case Mapping():
                if any(len(str(key)) > KEY_MAX for key in value):
                    raise Rejected(_name(path), f"has a key that is longer than the limit of {KEY_MAX} characters")
                return {self.value(str(key), path): self.value(each, (*path, str(key))) for key, each in value.items()}
            case list() | tuple():
                return [self.value(each, (*path, index)) for index, each in enumerate(value)]
        raise Rejected(_name(path), f"has the type {type(value).__name__}, which JSON does not support")


def _leaves(value: Any, path: Path) -> Iterator[tuple[Path, Any]]:
    """Yields every key and every scalar with its path."""
    if isinstance(value, Mapping):
        for key, each in value.items():
            yield (*path, key), key
            yield from _leaves(each, (*path, key))
    elif isinstance(value, list):
        for index, each in enumerate(value):
            yield from _leaves(each, (*path, index))
    else:
        yield path, value


def _name(path: Path) -> str:
    """Formats a path for an error message, such as `event.files[2].name`."""
    name = "event" + "".join(f"[{part}]" if isinstance(part, int) else f".{part[:_NAME_MAX]}" for part in path)
    return name if len(name) <= _NAME_MAX else f"{name[:_NAME_MAX]}…"
