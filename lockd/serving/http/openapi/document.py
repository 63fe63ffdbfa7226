"""Generates the OpenAPI 3.1 document of an HTTP API.

The document is built from the protobuf descriptors and the comments in the .proto file, so it cannot fall out of date.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor, FileDescriptor, MethodDescriptor

from lockd import __version__
from lockd.serving.comments import COMMENTS
from lockd.serving.http.openapi.schemas import (
    COMMON_ERRORS,
    JsonObject,
    body,
    content,
    error_responses,
    error_schemas,
    errors,
    json_response,
    parameter,
    schema,
)
from lockd.serving.http.routes import Route


@dataclass(frozen=True, slots=True, kw_only=True)
class CompatApis:
    """Contains the OpenAPI tags, paths and schemas of the compatibility APIs, which have no protobuf definition."""

    tags: Sequence[JsonObject]
    paths: JsonObject
    schemas: JsonObject


@dataclass(frozen=True, slots=True, kw_only=True)
class Api:
    """Describes an HTTP API, with everything that its OpenAPI document needs. `introduction` is Markdown."""

    title: str
    introduction: str
    protocol: FileDescriptor
    routes: tuple[Route, ...]
    compat: CompatApis
    forwarded: tuple[tuple[FileDescriptor, Route], ...] = ()
    """The routes that are passed on to another server, each with the protocol of that server."""


_ANY_OBJECT = "google.protobuf.Struct"

_NUMBERS = {
    FieldDescriptor.TYPE_INT32: (-(2**31), 2**31 - 1),
    FieldDescriptor.TYPE_UINT32: (0, 2**32 - 1),
    FieldDescriptor.TYPE_INT64: (-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_SINT64: (-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_UINT64: (0, 2**64 - 1),
}
_INT64_NAMES = {
    FieldDescriptor.TYPE_INT64: "int64",
    FieldDescriptor.TYPE_SINT64: "int64",
    FieldDescriptor.TYPE_UINT64: "uint64",
}


def document(api: Api) -> JsonObject:
    schemas = _Schemas(api.protocol)
    paths: dict[str, JsonObject] = defaultdict(dict)
    services: dict[str, str] = {}
    for protocol, route in (*((api.protocol, route) for route in api.routes), *api.forwarded):
        paths[route.template][route.verb.lower()] = _operation(protocol, route, schemas)
        services[route.service] = COMMENTS.get(f"{protocol.package}.{route.service}", "")
    tags = [{"name": name, "description": description} for name, description in services.items()]
    return {
        "openapi": "3.1.0",
        "info": {
            "title": api.title,
            "version": __version__,
            "description": api.introduction,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "."}],  # relative to this document, which a proxy may serve under a path prefix
        "security": [{}, {"token": []}],
        "tags": [*tags, *api.compat.tags],
        "paths": {**paths, **api.compat.paths},
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "responses": error_responses(),
            "schemas": {**schemas.by_name, **error_schemas(), **api.compat.schemas},
        },
    }


def _operation(protocol: FileDescriptor, route: Route, schemas: _Schemas) -> JsonObject:
    method = protocol.services_by_name[route.service].methods_by_name[route.call]
    description = COMMENTS.get(method.full_name, "")
    fields = [field for field in method.input_type.fields if field.message_type is None]
    path_fields = [field for field in fields if field.name in route.fields]
    operation: JsonObject = {
        "operationId": route.call,
        "tags": [route.service],
        "summary": description.partition(". ")[0].rstrip(".") or route.call,
        "description": description,
        "parameters": [_parameter(field, "path", schemas) for field in path_fields],
        "responses": {"200": _response(method, schemas)},
    }
    statuses = {*COMMON_ERRORS, *route.errors}
    if route.verb == "POST":
        operation["requestBody"] = body(schemas.request(method.input_type), is_required=False, example=route.example)
        statuses.add(415)
    else:
        operation["parameters"] += [_parameter(field, "query", schemas) for field in fields if field not in path_fields]
    if "from_revision" in method.input_type.fields_by_name:
        last_event_id = "The ID of the last event received. The stream resumes after it."
        operation["parameters"].append(parameter("Last-Event-ID", "header", schemas.int64("uint64"), last_event_id))
    operation["responses"].update(errors(statuses))
    return operation


def _parameter(field: FieldDescriptor, where: str, schemas: _Schemas) -> JsonObject:
    name = field.name if where == "path" else field.json_name
    return parameter(name, where, schemas.for_field(field), COMMENTS.get(field.full_name, ""))


def _response(method: MethodDescriptor, schemas: _Schemas) -> JsonObject:
    message_schema = schemas.response(method.output_type)
    if method.server_streaming:
        id = ", and the event's ID is its `revision`" if "revision" in method.output_type.fields_by_name else ""
        description = f"Server-sent events. The data of each event is a {method.output_type.name}{id}."
        return {"description": description, "content": content({"type": "string"}, "text/event-stream")}
    return json_response("Success.", message_schema)


class _Schemas:
    """Builds JSON schemas for protobuf types on demand, and collects them by name in `by_name`."""

    def __init__(self, protocol: FileDescriptor) -> None:
        self._protocol = protocol
        self.by_name: JsonObject = {}

    def request(self, kind: Descriptor) -> JsonObject:
        """Returns a reference to the schema of a request, in which every field is optional and unknown fields are
        errors.
        """
        return self._message(kind, {"additionalProperties": False})

    def response(self, kind: Descriptor) -> JsonObject:
        """Returns a reference to the schema of a response.

        Every field except a nested message is always present, even with its default value. Later versions may add
        fields.
        """
        always = [field.json_name for field in kind.fields if field.is_repeated or field.message_type is None]
        return self._message(kind, {"required": always} if always else {})

    def for_field(self, field: FieldDescriptor) -> JsonObject:
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            return {
                "type": "object",
                "additionalProperties": self.for_field(field.message_type.fields_by_name["value"]),
            }
        one = self._item(field)
        return {"type": "array", "items": one} if field.is_repeated else one

    def int64(self, name: str) -> JsonObject:
        """Returns a reference to the schema of a 64-bit integer. `name` is "int64" or "uint64"."""
        lowest, highest = _NUMBERS[next(type for type, type_name in _INT64_NAMES.items() if type_name == name)]
        self.by_name[name] = {
            "type": ["string", "integer"],
            "pattern": "^-?[0-9]{1,18}$" if lowest else "^[0-9]{1,19}$",
            "minimum": lowest,
            "maximum": highest,
            "description": "A 64-bit integer. Responses encode it as a string.",
        }
        return schema(name)

    def _name(self, kind: Descriptor | EnumDescriptor) -> str:
        """Returns the name of a type's schema. It includes the package if the type belongs to another protocol."""
        return kind.name if kind.file is self._protocol else kind.full_name

    def _message(self, kind: Descriptor, more: JsonObject) -> JsonObject:
        name = self._name(kind)
        if name not in self.by_name:
            self.by_name[name] = {}  # A placeholder, because a message may refer to itself.
            fields = {field.json_name: _with_comment(self.for_field(field), field.full_name) for field in kind.fields}
            self.by_name[name] = _with_comment({"type": "object", "properties": fields, **more}, kind.full_name)
        return schema(name)

    def _item(self, field: FieldDescriptor) -> JsonObject:
        if field.message_type is not None:
            if field.message_type.full_name == _ANY_OBJECT:
                return {"type": "object"}
            assert field.containing_type
            is_request = field.containing_type.name.endswith(("Request", "RequestId"))
            return self.request(field.message_type) if is_request else self.response(field.message_type)
        if field.enum_type is not None:
            return self._enum(field.enum_type)
        if field.type in _INT64_NAMES:
            return self.int64(_INT64_NAMES[field.type])
        if field.type in _NUMBERS:
            lowest, highest = _NUMBERS[field.type]
            return {"type": "integer", "minimum": lowest, "maximum": highest}
        if field.type in (FieldDescriptor.TYPE_DOUBLE, FieldDescriptor.TYPE_FLOAT):
            return {"type": "number"}
        if field.type == FieldDescriptor.TYPE_BYTES:
            return {"type": "string", "contentEncoding": "base64"}
        return {"type": "boolean" if field.type == FieldDescriptor.TYPE_BOOL else "string"}

    def _enum(self, kind: EnumDescriptor) -> JsonObject:
        explained = [(value.name, COMMENTS.get(f"{kind.full_name}.{value.name}", "")) for value in kind.values]
        description = "\n".join(f"- `{name}`: {comment}" for name, comment in explained if comment)
        enum_schema: dict[str, Any] = {"type": "string", "enum": [name for name, _ in explained]}
        self.by_name[self._name(kind)] = {**enum_schema, "description": description} if description else enum_schema
        return schema(self._name(kind))


def _with_comment(part: JsonObject, name: str) -> JsonObject:
    description = COMMENTS.get(name)
    return {**part, "description": description} if description else part
