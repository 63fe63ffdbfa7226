"""Tests that no request can carry a string or list of unlimited size into a command, and so into the log and the state.

The fields are read from lockd.proto, so a new one is tested without any change here.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
from google.protobuf.message_factory import GetMessageClass

from lockd.access.rules import rule_of
from lockd.config import Limits
from lockd.machine.commands import CallId
from lockd.raft import codec
from lockd.server.api import METHODS
from lockd.server.services.translate import RequestContext
from lockd.serving.errors import Refused
from lockd_client.proto import lockd_pb2 as pb

HUGE = 100_000
"""A field with this many bytes or items exceeds every default limit."""

REQUESTS = {
    method.name: method.input_type
    for service in pb.DESCRIPTOR.services_by_name.values()
    for method in service.methods
    if method.name in METHODS
}

EXAMPLES: dict[str, list[dict[str, Any]]] = {
    "Lock": [
        {"name": "a"},
        {"wants": [{"name": "a"}]},
        {"name": "a", "mode": "ONCE", "key": "k"},
        {"name": "a", "mode": "ONCE", "key": "k", "schedule": "@daily", "due_in_ms": 1},
    ],
    "Unlock": [{"token": 1}, {"token": 1, "force": True}, {"name": "a", "session_id": 1, "agent": "t"}],
    "Renew": [{"token": 1, "ttl_ms": 30_000}],
    "Convert": [{"token": 1, "wants": [{"name": "a"}]}],
    "TakeOver": [{"token": 1, "ttl_ms": 30_000}],
    "Ask": [{"token": 1}],
    "SetSize": [{"name": "a"}],
    "Get": [{"name": "a", "after": "\x1f1.1.1.1"}],
    "ListRuns": [{"after": "1:a"}, {"name": "a"}],
    "ForgetRun": [{"name": "a", "key": "k"}, {"prefix": "a", "after": "1:a"}],
    "CancelRun": [{"name": "a", "key": "k", "reason": "r"}],
    "PauseJob": [{"name": "a", "duration_ms": 1, "reason": "r"}],
    "ResumeJob": [{"name": "a"}],
    "KeepOutput": [{"name": "a", "key": "k", "attempt": 1, "host": "web1"}],
    "GetOutput": [{"name": "a"}],
    "DeclareJobs": [{"jobs": [{"name": "a", "schedule": "@daily", "due_unix_ms": 1, "gap_ms": 1}]}],
    "CheckToken": [{"name": "a", "token": 1}],
    "OpenSession": [{"ttl_ms": 30_000}],
    "Register": [{"kind": "CLIENT", "name": "a"}, {"kind": "RESOURCE", "name": "a"}],
    "ListRegistered": [{"kind": "CLIENT"}],
    "SetQuota": [{"prefix": "a", "holds": 1}, {"identity": "a", "holds": 1}],
    "RemoveQuota": [{"prefix": "a"}, {"identity": "a"}],
    "CreateToken": [{"name": "a", "role": "READ", "secret_sha256": bytes(32)}],
}
"""Each field is tried in all these requests to its RPC, or else in an empty one. At least one must accept it."""

REQUEST_IDS = (
    {"id": b"a", "not_after_ms": 1},
    {"client": bytes(16), "sequence": 1, "not_after_ms": 1},
)

ONLY_IN_RESPONSES = ("wants[0].tree", "wants[0].held_slots")


class Trial(NamedTuple):
    """Contains two values that differ only in the size of the field at `path`."""

    path: str
    small: Any
    huge: Any


def trials_of_message(message_type: Any, fields: dict[str, Any]) -> Iterator[Trial]:
    for field in message_type.fields:
        for path, small, huge in trials_of_field(field, fields.get(field.name)):
            yield Trial(field.name + path, fields | {field.name: small}, fields | {field.name: huge})


def trials_of_field(field: Any, value: Any) -> Iterator[Trial]:
    if field.message_type and field.message_type.GetOptions().map_entry:
        yield Trial("", {"a": "a"}, {str(number): "" for number in range(HUGE)})
        yield Trial(".key", {"a": "a"}, {"a" * HUGE: "a"})
        yield Trial(".value", {"a": "a"}, {"a": "a" * HUGE})
    elif field.is_repeated:
        item = value[0] if value else small_value(field)
        yield Trial("", [item], [item] * HUGE)
        for path, small, huge in trials_of_value(field, item):
            yield Trial("[0]" + path, [small], [huge])
    elif field.message_type is pb.RequestId.DESCRIPTOR:
        for request_id in REQUEST_IDS:
            yield from trials_of_value(field, request_id)
    else:
        yield from trials_of_value(field, value or small_value(field))


def trials_of_value(field: Any, value: Any) -> Iterator[Trial]:
    if field.message_type:
        for path, small, huge in trials_of_message(field.message_type, value):
            yield Trial("." + path, small, huge)
    elif isinstance(value, str | bytes) and not field.enum_type:
        yield Trial("", value, value + small_value(field) * HUGE)


def small_value(field: Any) -> Any:
    return {field.TYPE_STRING: "a", field.TYPE_BYTES: b"a", field.TYPE_MESSAGE: {}}.get(field.type, 1)


def trials(rpc: str) -> list[Trial]:
    examples = EXAMPLES.get(rpc, [{}])
    found = [trial for example in examples for trial in trials_of_message(REQUESTS[rpc], example)]
    return [trial for trial in found if trial.path not in ONLY_IN_RESPONSES]


def command_bytes(rpc: str, fields: dict[str, Any]) -> int:
    """Returns the size of the command that a node makes of this request, or 0 if the node refuses the request."""
    message = GetMessageClass(REQUESTS[rpc])(**fields)
    try:
        command = METHODS[rpc].command(message, CallId(1, 1, 1), RequestContext("", "", 0))
        rule_of(command).check(command, Limits())
    except Refused:
        return 0
    return len(codec.pack(command))


@pytest.mark.parametrize("rpc", REQUESTS)
def test_every_string_and_list_in_a_request_has_a_size_limit(rpc: str):
    tried = trials(rpc)
    valid = [trial for trial in tried if command_bytes(rpc, trial.small)]
    untested = {trial.path for trial in tried} - {trial.path for trial in valid}
    assert not untested, "add a request to EXAMPLES in which these fields are valid"
    unlimited = {trial.path for trial in valid if command_bytes(rpc, trial.huge) >= HUGE}
    assert not unlimited, "limit the size of these fields in lockd/access/rules.py"
