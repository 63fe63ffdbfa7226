"""Generates the gRPC reference pages from the .proto files and their comments."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from google.protobuf.descriptor import (
    Descriptor,
    EnumDescriptor,
    FieldDescriptor,
    FileDescriptor,
    MethodDescriptor,
    ServiceDescriptor,
)

from lockd.serving.comments import COMMENTS
from lockd_client.proto import event_pb2, handover_pb2, lockd_pb2
from scripts.manual import after_introduction

PAGES: Mapping[str, list[FileDescriptor]] = {
    "api.md": [lockd_pb2.DESCRIPTOR],
    "workflow-api.md": [handover_pb2.DESCRIPTOR, event_pb2.DESCRIPTOR],
}
# These packages share a page and have messages of the same name, so their headings are qualified.
QUALIFIERS = {handover_pb2.DESCRIPTOR.package: "handover", event_pb2.DESCRIPTOR.package: "event"}

KINDS = {
    value: name.removeprefix("TYPE_").lower() for name, value in vars(FieldDescriptor).items() if name[:5] == "TYPE_"
}


def pages() -> Iterator[tuple[Path, str]]:
    for name, files in PAGES.items():
        yield after_introduction(name, "\n".join(map(reference, files)))


def reference(file: FileDescriptor) -> str:
    calls = [method for service in file.services_by_name.values() for method in service.methods]
    own = _messages_of_one_call(calls)
    shared = [message for message in file.message_types_by_name.values() if message not in own]
    lines = [line for service in file.services_by_name.values() for line in _service(service, own)]
    qualifier = QUALIFIERS.get(file.package)
    lines += [f"## Shared messages and enums{f' of the {qualifier} service' if qualifier else ''}", ""]
    for message in shared:
        lines += _message(message, "###")
    nested = (enum for message in file.message_types_by_name.values() for enum in message.enum_types)
    for enum in (*file.enum_types_by_name.values(), *nested):
        lines += _enum(enum)
    return "\n".join(lines)


def _messages_of_one_call(calls: list[MethodDescriptor]) -> list[Descriptor]:
    """Returns the messages that are the request or response of exactly one call, and are documented with that call."""
    used = [message for call in calls for message in (call.input_type, call.output_type)]
    return [message for message in used if used.count(message) == 1]


def _service(service: ServiceDescriptor, own: list[Descriptor]) -> Iterator[str]:
    yield from (f"## {service.full_name}", "")
    yield from _comment(service.full_name)
    for call in service.methods:
        asks, answers = _type(call.input_type), _type(call.output_type)
        yield from (f"### {service.name}.{call.name}", "")
        yield from _comment(call.full_name)
        asked = f"a stream of {asks}" if call.client_streaming else asks
        yield from (f"{asked} → {f'a stream of {answers}' if call.server_streaming else answers}", "")
        for message in (call.input_type, call.output_type):
            if message in own:
                yield from _message(message, "####")


def _message(message: Descriptor, level: str) -> Iterator[str]:
    yield from (f"{level} {_heading(message)}", "")
    yield from _comment(message.full_name)
    if not message.fields:
        yield from ("This message has no fields.", "")
        return
    yield from ("| field | type | meaning |", "| --- | --- | --- |")
    for field in message.fields:
        yield f"| `{field.name}` | {_field_type(field)} | {_cell(field.full_name)} |"
    yield ""


def _enum(enum: EnumDescriptor) -> Iterator[str]:
    yield from (f"### {_heading(enum)}", "")
    yield from _comment(enum.full_name)
    yield from ("| value | number | meaning |", "| --- | --- | --- |")
    for value in enum.values:
        # Protobuf puts a value's name in the same scope as its enum's name.
        meaning = _cell(f"{enum.full_name}.{value.name}")
        yield f"| `{value.name}` | {value.number} | {meaning} |"
    yield ""


def _comment(name: str) -> Iterator[str]:
    if name in COMMENTS:
        yield from (COMMENTS[name].replace("<", "&lt;"), "")


def _cell(name: str) -> str:
    return COMMENTS.get(name, "").replace("|", "\\|").replace("<", "&lt;")


def _field_type(field: FieldDescriptor) -> str:
    message = field.message_type
    if message is not None and message.GetOptions().map_entry:
        key, value = message.fields
        return f"map of {_field_type(key)} to {_field_type(value)}"
    named = message or field.enum_type
    one = _type(named) if named is not None else KINDS[field.type]
    return f"list of {one}" if field.is_repeated else one


def _heading(named: Descriptor | EnumDescriptor) -> str:
    qualifier = QUALIFIERS.get(named.file.package)
    return f"{qualifier}.{named.name}" if qualifier else named.name


def _type(named: Descriptor | EnumDescriptor) -> str:
    is_ours = named.full_name.startswith("lockd.")
    anchor = _heading(named).replace(".", "").lower()
    return f"[{named.name}](#{anchor})" if is_ours else f"`{named.full_name}`"
