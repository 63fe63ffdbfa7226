"""Tests gRPC clients that know only a node's address: reflection, health checks, errors and the examples of
docs/reference/api.md.
"""

import re
from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import Message
from google.rpc import error_details_pb2, status_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from tests.support.cluster import ROOT, running
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

SERVICES = {"lockd.v1.LockService", "lockd.v1.ClusterService", "lockapi.Locking", "grpc.health.v1.Health"}


class ReflectionClient:
    """A client without generated code, which discovers the API through gRPC reflection."""

    def __init__(self, address: str) -> None:
        self.channel = grpc.insecure_channel(address)
        self.database = ProtoReflectionDescriptorDatabase(self.channel)
        self.pool = DescriptorPool(self.database)

    def services(self) -> set[str]:
        return set(self.database.get_services())

    def methods(self) -> dict[str, MethodDescriptor]:
        """Returns every method by "service/method", as grpcurl names them."""
        services = [self.pool.FindServiceByName(name) for name in self.services()]
        return {f"{service.full_name}/{method.name}": method for service in services for method in service.methods}

    def request(self, path: str, fields: dict[str, Any]) -> Message:
        """Builds a request from JSON fields. Raises json_format.ParseError for a field that the message lacks."""
        return json_format.ParseDict(fields, message_factory.GetMessageClass(self.methods()[path].input_type)())

    def call(self, path: str, fields: dict[str, Any]) -> dict[str, Any]:
        answer_class = message_factory.GetMessageClass(self.methods()[path].output_type)
        answer = self.send(path, self.request(path, fields).SerializeToString())
        found = json_format.MessageToDict(answer_class.FromString(answer), preserving_proto_field_name=True)
        assert isinstance(found, dict)
        return found

    def send(self, path: str, request: bytes) -> bytes:
        call: Any = self.channel.unary_unary(f"/{path}")  # The call sends and returns raw bytes.
        answer = call(request, timeout=TIMEOUT_S)
        assert isinstance(answer, bytes)
        return answer


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReflectionClient]:
    """Provides a reflection client that is connected to a follower."""
    with running(tmp_path_factory.mktemp("cluster")) as cluster:
        follower = cluster.others(cluster.wait_for_leader())[0]
        client = ReflectionClient(cluster.nodes[follower].endpoint)
        yield client
        client.channel.close()


# ---- reflection and health


def test_reflection_lists_all_services(client):
    assert client.services() >= SERVICES
    assert any("reflection" in name for name in client.services())


def test_reflection_client_can_acquire_list_and_release_a_lock(client):
    clock_ms = int(client.call("lockd.v1.ClusterService/Status", {}).get("clock_ms", 0))
    asked = {"name": "by-reflection", "ttl_ms": 60_000, "owner": "a stranger"}
    asked["request"] = {"id": "YW4gaWQ=", "not_after_ms": clock_ms + 240_000}
    answer = client.call("lockd.v1.LockService/Lock", asked)
    assert (answer["outcome"], answer["acquired"]) == ("GRANTED", True)
    listed = client.call("lockd.v1.LockService/List", {"prefix": "by-"})["holders"]
    assert [(hold["name"], hold["token"], hold["owner"]) for hold in listed] == [
        ("by-reflection", answer["token"], "a stranger")
    ]
    again = client.call("lockd.v1.LockService/Lock", asked)
    assert again["token"] == answer["token"], "the same id is the same request"
    released = client.call("lockd.v1.LockService/Unlock", {"token": answer["token"]})
    assert released["outcome"] == "RELEASED"


@pytest.mark.parametrize("service", ["", "lockd.v1.LockService", "lockd.v1.ClusterService", "lockapi.Locking"])
def test_health_check_reports_serving(client, service):
    """The health status follows the replica in the background, so it changes shortly after the node learns of a
    leader.
    """
    health: Any = health_pb2_grpc.HealthStub(client.channel)
    asked = health_pb2.HealthCheckRequest(service=service)
    serving = health_pb2.HealthCheckResponse.SERVING
    eventually(lambda: health.Check(asked, timeout=TIMEOUT_S).status == serving)


# ---- errors


def refusal(client: ReflectionClient, path: str, request: bytes) -> tuple[grpc.StatusCode, str, dict[str, Any]]:
    with pytest.raises(grpc.RpcError) as raised:
        client.send(path, request)
    error: Any = raised.value
    return error.code(), error.details(), dict(error.trailing_metadata())


@pytest.mark.parametrize("path", ["lockd.v1.LockService/Lock", "lockd.v1.LockService/IsLocked", "lockapi.Locking/Lock"])
def test_non_utf8_name_is_an_invalid_argument(client, path):
    code, message, trailers = refusal(client, path, b"\x0a\x02\xff\xfe")  # field 1, two bytes
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    assert "not valid UTF-8" in message
    assert trailers["lockd-reason"] == "INVALID_ARGUMENT"


@pytest.mark.parametrize(
    ("path", "fields", "code", "reason", "said"),
    [
        ("Lock", {"name": ""}, "INVALID_ARGUMENT", "INVALID_ARGUMENT", "name is empty; it must have 1 to 512 bytes"),
        ("Lock", {"name": "x", "ttl_ms": 1}, "INVALID_ARGUMENT", "INVALID_ARGUMENT", "ttl_ms is 1; it must be"),
        ("Unlock", {}, "INVALID_ARGUMENT", "INVALID_ARGUMENT", "token that Lock returned"),
        (
            "Lock",
            {"name": "x", "request": {"id": "YQ==", "not_after_ms": 1}},
            "FAILED_PRECONDITION",
            "TOO_OLD",
            "not_after_ms has passed",
        ),
    ],
)
def test_grpc_error_carries_its_reason_in_the_trailers_and_status_details(client, path, fields, code, reason, said):
    lock = client.call("lockd.v1.LockService/Lock", {"name": "moves-the-clock", "ttl_ms": 60_000})
    assert int(lock["clock_ms"]) > 1
    path = f"lockd.v1.LockService/{path}"
    found, message, trailers = refusal(client, path, client.request(path, fields).SerializeToString())
    assert found.name == code
    assert said in message
    assert trailers["lockd-reason"] == reason
    status = status_pb2.Status.FromString(trailers["grpc-status-details-bin"])
    assert (status.code, status.message) == (found.value[0], message)
    (detail,) = status.details
    info = error_details_pb2.ErrorInfo()
    assert detail.Unpack(info)
    assert (info.reason, info.domain) == (reason, "lockd")


# ---- docs/reference/api.md


def test_grpcurl_describe_examples_name_existing_symbols(client):
    text = (ROOT / "docs" / "reference/api.md").read_text()
    for name in re.findall(r"2080 describe (\S+)", text):
        found = client.pool.FindFileContainingSymbol(name)
        assert name.rpartition(".")[2] in {*found.services_by_name, *found.message_types_by_name}
