"""Messages as JSON, in protobuf's own mapping, and as the fields of a query."""

from collections.abc import Iterable, Mapping
from typing import Any

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from lockd.access.errors import Reason, Refused

_BOOLS = {"true": True, "1": True, "false": False, "0": False}


def to_json(message: Message) -> str:
    """Fields that are 0, false or empty are there, too: whoever reads it need not know the defaults."""
    return json_format.MessageToJson(message, always_print_fields_with_no_presence=True, indent=None)


def from_json(kind: Descriptor, body: bytes, fields: Mapping[str, str]) -> Message:
    """fields: further ones, which the path gives. Raises Refused."""
    message = message_factory.GetMessageClass(kind)()
    try:
        text = body.decode().strip() or "{}"
        if not text.startswith("{"):  # the parser takes an empty list, and an empty text
            raise _invalid(f"the body is no {kind.name} in JSON: it is no object")
        json_format.Parse(text, message)
    except UnicodeDecodeError:
        raise _invalid("the body is not UTF-8") from None
    except (json_format.ParseError, ValueError, RecursionError) as error:
        raise _invalid(f"the body is no {kind.name} in JSON: {error}") from None
    return _filled(message, fields.items())


def from_query(kind: Descriptor, query: Iterable[tuple[str, str]], fields: Mapping[str, str]) -> Message:
    """Each field once, and a repeated one as often as it has values. Raises Refused."""
    return _filled(message_factory.GetMessageClass(kind)(), [*query, *fields.items()])


def _filled(message: Message, fields: Iterable[tuple[str, str]]) -> Message:
    kind = message.DESCRIPTOR
    known = {name: field for field in kind.fields for name in (field.name, field.json_name)}
    found: dict[str, Any] = {}
    for name, text in fields:
        field = known.get(name)
        if field is None or field.message_type is not None:
            raise _invalid(f"{name!r} is no field that a query of {kind.name} has")
        value = _value(field, text)
        if field.is_repeated:
            found.setdefault(field.json_name, []).append(value)
        elif field.json_name in found:
            raise _invalid(f"{name} is given twice")
        else:
            found[field.json_name] = value
    try:
        json_format.ParseDict(found, message)
    except (json_format.ParseError, ValueError) as error:
        raise _invalid(f"the query is no {kind.name}: {error}") from None
    return message


def _value(field: Any, text: str) -> Any:
    """As protobuf's JSON has it: numbers and the names of an enum may be text there."""
    if field.enum_type is not None and text not in field.enum_type.values_by_name:
        raise _invalid(f"{field.name} is one of {', '.join(field.enum_type.values_by_name)}, not {text[:100]!r}")
    if field.cpp_type != FieldDescriptor.CPPTYPE_BOOL:
        return text
    try:
        return _BOOLS[text.lower()]
    except KeyError:
        raise _invalid(f"{field.name} is true or false, not {text!r}") from None


def _invalid(what: str) -> Refused:
    return Refused(Reason.INVALID_ARGUMENT, what)
