"""Reads the comments in a protobuf descriptor set.

Reflection and the OpenAPI documents show these comments, which Python's descriptors lack.
"""

import json
from collections.abc import Iterator
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

PARTS = {
    FileDescriptorProto: {4: "message_type", 5: "enum_type", 6: "service"},
    "message_type": {2: "field", 8: "oneof_decl"},
    "enum_type": {2: "value"},
    "service": {2: "method"},
}
"""The fields that a source location's path can lead through, by their numbers in descriptor.proto."""


def comments(file: FileDescriptorProto) -> Iterator[tuple[str, str]]:
    for location in file.source_code_info.location:
        text = " ".join(f"{location.leading_comments} {location.trailing_comments}".split())
        name = name_of(file, location.path) if text else None
        if name:
            yield name, text


def name_of(file: FileDescriptorProto, path: Any) -> str | None:
    """Returns the full name of the element at a source path, or None if the path leads elsewhere, as to a field
    number.
    """
    found: Any = file
    kind: Any = FileDescriptorProto
    names = [file.package]
    for number, index in zip(path[::2], path[1::2], strict=False):
        part = PARTS.get(kind, {}).get(number)
        if part is None:
            return None
        found, kind = getattr(found, part)[index], part
        names.append(found.name)
    return ".".join(names) if len(path) % 2 == 0 and len(names) > 1 else None


def as_json(descriptor_set: bytes) -> str:
    """Returns the comments as a JSON object, keyed by the full name of what they describe."""
    files = FileDescriptorSet.FromString(descriptor_set).file
    found = dict(sorted(each for file in files for each in comments(file)))
    return json.dumps(found, indent=1, ensure_ascii=False) + "\n"
