"""Checks that the grpcurl examples in docs/api.md use existing calls and fields, with valid values."""

import json
import re
import shlex
from dataclasses import fields
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import json_format, message_factory
from grpc_health.v1 import health_pb2

from lockd.access.rules import RULES
from lockd.config import Limits
from lockd.machine.commands import CallId
from lockd.server.api import METHODS
from lockd.server.services.translate import RequestContext
from lockd_client.proto import lockapi_pb2
from lockd_client.proto import lockd_pb2 as pb

DOCS = Path(__file__).resolve().parents[2] / "docs" / "api.md"
COMMANDS = [line for line in DOCS.read_text().splitlines() if line.startswith("grpcurl ") and "/" in line.split()[-1]]

SERVICES: tuple[Any, ...] = (
    *pb.DESCRIPTOR.services_by_name.values(),
    *lockapi_pb2.DESCRIPTOR.services_by_name.values(),
)
HEALTH: Any = health_pb2.DESCRIPTOR.services_by_name["Health"]


def parts(command: str) -> tuple[str, dict[str, Any]]:
    """Returns the name of the RPC in a grpcurl command, and the request that it sends."""
    words = shlex.split(command)
    data = words[words.index("-d") + 1] if "-d" in words else "{}"
    return words[-1], json.loads(data)


@pytest.mark.parametrize("command", COMMANDS)
def test_grpcurl_example_is_a_valid_request(command):
    call, data = parts(command)
    service, _, name = call.rpartition("/")
    (method,) = (each.methods_by_name[name] for each in (*SERVICES, HEALTH) if each.full_name == service)
    message: Any = json_format.ParseDict(data, message_factory.GetMessageClass(method.input_type)())
    if service.startswith("lockd.v1.") and name in METHODS:
        command = METHODS[name].command(message, CallId(1, 7, 1), RequestContext("", "", 1))
        RULES[type(command)].check(command, Limits())


def test_every_call_has_a_grpcurl_example():
    shown = {parts(command)[0] for command in COMMANDS}
    for service in SERVICES:
        assert {f"{service.full_name}/{method.name}" for method in service.methods} <= shown


def test_every_documented_limit_exists():
    assert set(re.findall(r"limits\.(\w+)", DOCS.read_text())) <= {field.name for field in fields(Limits)}
