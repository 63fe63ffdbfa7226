"""Converts protobuf messages to and from JSON, in protobuf's standard mapping, and builds them from query strings."""

import asyncio
import json
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from json.encoder import encode_basestring_ascii
from operator import attrgetter, call
from typing import Any

import msgspec
from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from lockd.machine.constants import NAMES_PER_REQUEST_MAX
from lockd.serving.errors import invalid

type Encoder = Callable[[Any], str]

_BOOLS = {"true": True, "1": True, "false": False, "0": False}

_SCALAR_ENCODERS: dict[int, Encoder] = {
    FieldDescriptor.TYPE_BOOL: ("false", "true").__getitem__,
    FieldDescriptor.TYPE_STRING: encode_basestring_ascii,
    FieldDescriptor.TYPE_UINT32: str,
    FieldDescriptor.TYPE_UINT64: '"%d"'.__mod__,
}

SPARE_VALUES = 1024
"""No valid request to a node has this many JSON values outside its metadata."""

STEP_BYTES = 2048
"""About this much of a large message is converted to JSON in one iteration of the event loop."""


def to_json(message: Message) -> str:
    """Returns the message as JSON. Fields with default values are included, so readers need not know the defaults."""
    return json_format.MessageToJson(message, always_print_fields_with_no_presence=True, indent=None)


async def to_json_in_steps(message: Message) -> str:
    """Returns the same JSON as to_json(), apart from the order of keys, and lets other calls run meanwhile.

    The message's lists of messages are emptied. It must contain no well-known types.
    """
    parts: list[str] = []
    await _append_json(message, parts)
    return "".join(parts)  # Joining only once matters, because each copy of a large text blocks the event loop.


async def _append_json(message: Message, parts: list[str]) -> None:
    if message.ByteSize() <= STEP_BYTES:
        parts.append(to_json(message))
        return
    lists: dict[str, list[str]] = {}
    for field, elements in message.ListFields():
        if field.is_repeated and field.message_type is not None and not field.message_type.GetOptions().map_entry:
            lists[field.json_name] = await _list_parts(elements, field.message_type)
            message.ClearField(field.name)
    others = json_format.MessageToDict(message, always_print_fields_with_no_presence=True)
    members = {name: [json.dumps(value)] for name, value in others.items()} | lists
    for index, (name, value) in enumerate(members.items()):
        parts += [", " if index else "{", f'"{name}": ', *value]
    parts.append("}")


async def _list_parts(elements: Iterable[Message], kind: Descriptor) -> list[str]:
    """Returns the pieces of the JSON of a list that is not empty."""
    parts: list[str] = []
    encode, size = _encoder(kind), 0
    for element in elements:
        own_size = element.ByteSize()
        size += own_size
        parts.append(", " if parts else "[")
        if encode and own_size <= STEP_BYTES:
            parts.append(encode(element))
        else:
            await _append_json(element, parts)
        if size >= STEP_BYTES:
            size = 0
            await asyncio.sleep(0)
    return [*parts, "]"]


@cache
def _encoder(kind: Descriptor) -> Encoder | None:
    """Returns a faster to_json() for a type, or None if it has a field of an unusual kind. It must not contain itself.

    A list has thousands of messages, and json_format examines the type of every field again for each one.
    """
    if kind.file.package == "google.protobuf":  # The well-known types have forms of their own.
        return None
    fields = [(field, encode) for field in kind.fields if (encode := _field_encoder(field))]
    always = [(field, encode) for field, encode in fields if not field.has_presence]
    if len(fields) < len(kind.fields) or len(always) < 2:  # attrgetter() returns a tuple only for several names.
        return None
    optional = [(field.name, f', "{field.json_name}": ', encode) for field, encode in fields if field.has_presence]
    values_of, encoders = attrgetter(*[field.name for field, _ in always]), [encode for _, encode in always]
    template = "{" + ", ".join(f'"{field.json_name}": %s' for field, _ in always)

    def encode_message(message: Message) -> str:
        text = template % tuple(map(call, encoders, values_of(message), strict=True))
        for name, key, encode in optional:
            if message.HasField(name):
                text += key + encode(getattr(message, name))
        return text + "}"

    return encode_message


def _field_encoder(field: Any) -> Encoder | None:
    """Returns a function that converts the field's value to JSON, or None if the field is of an unusual kind."""
    kind = field.message_type
    if kind is not None and kind.GetOptions().map_entry:
        is_text = all(part.type == FieldDescriptor.TYPE_STRING for part in kind.fields)
        return (lambda pairs: json.dumps(dict(pairs)) if pairs else "{}") if is_text else None
    encode = _scalar_encoder(field) if kind is None else _encoder(kind)
    if encode and field.is_repeated:
        return lambda items: f"[{', '.join(map(encode, items[:]))}]" if items else "[]"
    return encode


def _scalar_encoder(field: Any) -> Encoder | None:
    if field.enum_type is not None:
        names = {value.number: f'"{value.name}"' for value in field.enum_type.values}
        return lambda number: names.get(number) or str(number)
    return _SCALAR_ENCODERS.get(field.type)


def check_size(body: bytes, metadata_bytes: int) -> None:
    """Raises Refused if a JSON body has more values than any valid request, because each is slow to convert."""
    values_max = SPARE_VALUES + metadata_bytes // 2  # Few metadata keys can be shorter than two bytes.
    if len(body) <= values_max or _count_values(body) <= values_max:
        return
    try:
        members = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
    except msgspec.DecodeError, ValueError, RecursionError:
        members = {}
    largest = max(members, key=lambda name: len(members[name])) if 0 < len(members) < SPARE_VALUES else "the body"
    raise invalid(
        f"{largest[:100]} has too many items; the limit is {NAMES_PER_REQUEST_MAX} for a list, "
        f"and {metadata_bytes} bytes for metadata"
    )


def _count_values(body: bytes) -> int:
    """Estimates the number of values in JSON from the punctuation outside its strings, without parsing it."""
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    outside = b"".join(unescaped.split(b'"')[::2])
    return sum(map(outside.count, (b",", b"[", b"{")))


def from_json(kind: Descriptor, body: bytes, fields: Mapping[str, str]) -> Message:
    """Parses a JSON body into a message and adds `fields`, which come from the URL path.

    Raises Refused for bad input.
    """
    message = message_factory.GetMessageClass(kind)()
    try:
        text = body.decode().strip() or "{}"
        if not text.startswith("{"):  # The parser would accept an empty list or string.
            raise invalid(f"the body is not a valid {kind.name}: it must be a JSON object")
        json_format.Parse(text, message)
    except (json_format.ParseError, ValueError, RecursionError) as error:
        raise invalid(f"the body is not a valid {kind.name} in JSON: {error}") from None
    return _set_fields(message, fields.items())


def from_query(kind: Descriptor, query: Iterable[tuple[str, str]], fields: Mapping[str, str]) -> Message:
    """Builds a message from query parameters and path fields. Raises Refused for bad input.

    Only a repeated field may appear more than once.
    """
    return _set_fields(message_factory.GetMessageClass(kind)(), [*query, *fields.items()])


def _set_fields(message: Message, fields: Iterable[tuple[str, str]]) -> Message:
    kind = message.DESCRIPTOR
    known = {name: field for field in kind.fields for name in (field.name, field.json_name)}
    values: dict[str, Any] = {}
    for name, text in fields:
        field = known.get(name)
        if field is None or field.message_type is not None:
            raise invalid(f"{name!r} is not a query parameter of {kind.name}")
        value = _value(field, text)
        if field.is_repeated:
            values.setdefault(field.json_name, []).append(value)
        elif field.json_name in values:
            raise invalid(f"{name} is given twice")
        else:
            values[field.json_name] = value
    try:
        json_format.ParseDict(values, message)
    except (json_format.ParseError, ValueError) as error:
        raise invalid(f"the query is not a valid {kind.name}: {error}") from None
    return message


def _value(field: Any, text: str) -> Any:
    """Converts a query value to protobuf's JSON form, in which numbers and enum names may remain strings."""
    if field.enum_type is not None and text not in field.enum_type.values_by_name:
        raise invalid(f"{field.name} must be one of {', '.join(field.enum_type.values_by_name)}, not {text[:100]!r}")
    if field.cpp_type != FieldDescriptor.CPPTYPE_BOOL:
        return text
    try:
        return _BOOLS[text.lower()]
    except KeyError:
        raise invalid(f"{field.name} must be true or false, not {text!r}") from None
