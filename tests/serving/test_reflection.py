"""Tests that reflection resolves every symbol of the public protocols, and includes its comment."""

from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from grpc_reflection.v1alpha import reflection_pb2

from lockd.serving.caller import Caller
from lockd.serving.comments import COMMENTS
from lockd.serving.grpc.health_and_reflection import Reflection
from lockd_client.proto import event_pb2, handover_pb2, lockapi_pb2, lockd_pb2
from scripts.proto_comments import comments

each_file = pytest.mark.parametrize(
    "file",
    [module.DESCRIPTOR for module in (lockd_pb2, lockapi_pb2, handover_pb2, event_pb2)],
    ids=lambda file: file.package,
)


async def ask(**question: str) -> Any:
    """Returns the response to one reflection request."""
    requests = [None, reflection_pb2.ServerReflectionRequest(**question)]  # type: ignore[arg-type]  # all are strings
    responses = []

    async def receive() -> Any:
        return requests.pop()

    async def send(data: bytes) -> None:
        responses.append(reflection_pb2.ServerReflectionResponse.FromString(data))

    await Reflection((), 1).ServerReflectionInfo(receive, Caller("test"), send)
    (response,) = responses
    return response


def first_file(response: Any) -> FileDescriptorProto:
    assert response.HasField("file_descriptor_response"), response
    return FileDescriptorProto.FromString(response.file_descriptor_response.file_descriptor_proto[0])


def symbols(file: Any) -> Iterator[str]:
    for service in file.services_by_name.values():
        yield from (each.full_name for each in (service, *service.methods))
    for message in file.message_types_by_name.values():
        yield from (each.full_name for each in (message, *message.fields, *message.oneofs, *message.nested_types))
    for enum in file.enum_types_by_name.values():
        yield enum.full_name
        for value in enum.values:
            yield f"{file.package}.{value.name}"  # This is protobuf's name for it.
            yield f"{enum.full_name}.{value.name}"  # This is grpcurl's.


@pytest.mark.slow
@each_file
async def test_every_symbol_resolves_to_its_file(file):
    for symbol in symbols(file):
        assert first_file(await ask(file_containing_symbol=symbol)).name == file.name


@pytest.mark.parametrize(
    "symbol",
    ["", ".", "Lock", "lockd.v1", "lockd.v1.LockService.Open", "lockd.v1.Mode.GRANTED", "lockd.v1.LockRequest.colour"],
)
async def test_unknown_symbol_is_not_found(symbol):
    response = await ask(file_containing_symbol=symbol)
    assert response.error_response.error_code == grpc.StatusCode.NOT_FOUND.value[0]


@each_file
async def test_file_has_each_comment_at_the_symbol_that_it_describes(file):
    served = first_file(await ask(file_by_filename=file.name))
    expected = {name: text for name, text in COMMENTS.items() if name.startswith(f"{file.package}.")}
    assert dict(comments(served)) == expected


@each_file
def test_every_service_and_method_has_a_comment(file):
    for service in file.services_by_name.values():
        assert {each.full_name for each in (service, *service.methods)} <= COMMENTS.keys()


async def test_go_lockds_service_refers_new_programs_to_lockds_own():
    served = first_file(await ask(file_containing_symbol="lockapi.Locking"))
    comment = dict(comments(served))["lockapi.Locking"]
    assert "Go lockd" in comment
    assert "lockd.v1.LockService" in comment
