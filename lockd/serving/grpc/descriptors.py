"""Supplies what reflection needs and protobuf's default descriptor pool lacks: some symbols, and all comments."""

import textwrap
from collections.abc import Container, Iterator
from contextlib import suppress
from functools import cache
from typing import Any

from google.protobuf import descriptor_pool
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FileDescriptorProto,
    ServiceDescriptorProto,
)

from lockd.serving.comments import COMMENTS

COMMENT_WIDTH = 75
"""With grpcurl's indentation and comment marker, a line of this length fits in 80 columns."""

_MEMBERS: dict[type, tuple[str, ...]] = {
    FileDescriptorProto: ("message_type", "enum_type", "service"),
    DescriptorProto: ("field", "oneof_decl", "nested_type", "enum_type"),
    EnumDescriptorProto: ("value",),
    ServiceDescriptorProto: ("method",),
}
"""For each kind of descriptor, the fields that list its named members."""


class SymbolPool:
    """Wraps the default pool, so that it also finds methods, and enum values under the name of their enum."""

    def __init__(self) -> None:
        self._pool: Any = descriptor_pool.Default()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pool, name)

    def FindFileContainingSymbol(self, symbol: str) -> FileDescriptor:  # noqa: N802 - protobuf's name
        """Returns the file that defines a symbol. Raises KeyError if there is none."""
        parent, _, member = symbol.rpartition(".")
        known = parent if member in self._members(parent) else symbol
        file: FileDescriptor = self._pool.FindFileContainingSymbol(known)
        return file

    def _members(self, name: str) -> Container[str]:
        """Returns the names of a service's methods or of an enum's values. Other symbols have none."""
        with suppress(KeyError):
            return set(self._pool.FindServiceByName(name).methods_by_name)
        with suppress(KeyError):
            return set(self._pool.FindEnumTypeByName(name).values_by_name)
        return ()


@cache
def with_comments(serialized: bytes) -> bytes:
    """Adds the comments of its .proto file to a serialized file descriptor.

    They all become leading comments, because grpcurl does not show trailing ones.
    """
    file = FileDescriptorProto.FromString(serialized)
    for name, path in _symbols(file, file.package, ()):
        lines = textwrap.wrap(COMMENTS.get(name, ""), COMMENT_WIDTH, break_long_words=False, break_on_hyphens=False)
        if lines:
            locations = file.source_code_info.location
            span = [len(locations), 0, 0]  # A span is required, and tools sort by it.
            locations.add(path=path, span=span, leading_comments="".join(f" {line}\n" for line in lines))
    return file.SerializeToString()


def _symbols(parent: Any, name: str, path: tuple[int, ...]) -> Iterator[tuple[str, tuple[int, ...]]]:
    """Yields the full name and the source path of everything that a descriptor contains."""
    for field in _MEMBERS.get(type(parent), ()):
        number = parent.DESCRIPTOR.fields_by_name[field].number
        for index, member in enumerate(getattr(parent, field)):
            member_name = f"{name}.{member.name}"
            member_path = (*path, number, index)
            yield member_name, member_path
            yield from _symbols(member, member_name, member_path)
