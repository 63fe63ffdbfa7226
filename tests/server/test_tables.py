"""Checks that the server's tables cover every call, error reason, outcome and kind of event."""

from typing import get_args, get_type_hints

import grpc
import pytest

from lockd.access.admission import ERROR_OUTCOMES
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.tables import Asked, CycleLink, Job, Output, Run
from lockd.server.api import BY_FIELD, METHODS, NAMES, RPCS
from lockd.server.services import translate, unary
from lockd.server.services.unary import Method
from lockd.serving.errors import Reason, Refused
from lockd.serving.grpc.status_codes import CODES
from lockd_client.proto import lockd_pb2 as pb
from tests.support.node import running

DEFINED = [method for service in pb.DESCRIPTOR.services_by_name.values() for method in service.methods]
BY_NAME = {method.name: method for method in DEFINED}


def test_every_error_reason_has_a_grpc_status_code():
    assert set(CODES) == set(Reason)
    assert grpc.StatusCode.OK not in CODES.values()
    deadlines = [reason for reason, code in CODES.items() if code is grpc.StatusCode.DEADLINE_EXCEEDED]
    assert deadlines == [Reason.DEADLINE_REACHED], "otherwise the code is gRPC's own, without an answer of ours"


def brings_an_id(method: Method) -> bool:
    """Returns whether the method's command has a request ID, which the node generates if the message has none."""
    return "request" in method.command_type.__annotations__


def test_every_rpc_has_a_unique_name_and_one_row_in_the_table():
    assert sorted(rpc.name for rpc in RPCS) == sorted(method.name for method in DEFINED) == sorted(BY_NAME)


@pytest.mark.anyio
async def test_exactly_one_service_object_implements_each_rpc():
    async with running() as node:
        for service, parts in node.services.items():
            for method in service.methods:
                assert sum(hasattr(part, method.name) for part in parts) == 1, method.full_name


def test_grpc_stream_offers_the_same_operations_as_the_unary_methods():
    operations = {field.name: field for field in pb.Operation.DESCRIPTOR.oneofs_by_name["what"].fields}
    results = {field.name: field for field in pb.Result.DESCRIPTOR.oneofs_by_name["what"].fields}
    assert set(operations) == set(BY_FIELD) | {"status"}
    assert set(results) == set(operations) | {"error"}
    for field, method in BY_FIELD.items():
        assert operations[field].message_type is BY_NAME[NAMES[field]].input_type
        assert results[field].message_type is method.response.DESCRIPTOR
        assert method.serve is unary.answer, "a stream would skip what this function adds"


@pytest.mark.parametrize("name", METHODS)
def test_servers_definition_of_each_rpc_matches_the_fields_of_its_protobuf_request(name):
    fields = set(BY_NAME[name].input_type.fields_by_name)
    method = METHODS[name]
    assert ("wait_ms" in method.command_type.__annotations__) == ("wait_ms" in fields)
    assert method.rule.is_read_only or not method.may_be_stale
    assert brings_an_id(method) == ("request" in fields and name != "Cancel")


def test_every_event_kind_maps_to_a_proto_value():
    assert set(translate.EVENT_KINDS) == set(o.EventKind)
    assert set(translate.EVENT_KINDS.values()) == set(pb.EventKind.values()) - {pb.EVENT_UNSPECIFIED}


RUN = Run(name="a", key="k", attempts=1)
ANSWERS = (
    o.Granted(token=7, lease_remaining_ms=5, waited_ms=3, count=2),
    o.Queued(position=4),
    o.HeldByOther(o.Conflict(waiters=1, delayed_until_ms=9)),
    o.TimedOut(o.Conflict()),
    o.Deadlock((CycleLink("ann", 5, "t1", "a"),)),
    o.UpgradeRefused(token=7),
    o.Cancelled(),
    o.Lost(token=7),
    o.Released(token=7, count=1),
    o.Stopping(token=7),
    o.Confirmed(token=7),
    o.Unconfirmed(token=7, may_run_ms=-1),
    o.NotHeld(),
    o.Renewed(5),
    o.Opened(5, 6, 7),
    o.Kept(5),
    o.Closed(),
    o.LockState(holders_count=1),
    o.HoldPage(()),
    o.TokenState(is_current=True),
    o.CredentialCreated(7),
    o.CredentialRevoked(found=True),
    o.Credentials(()),
    o.Registered(c.RegistryKind.CLIENT, ((7, "ann"),)),
    o.Unregistered(found=True),
    o.SizeSet(4),
    o.SizePage((o.SizeInfo("gpu", 4, 2, 1),)),
    o.RunPage((RUN,)),
    o.JobPage((Job(last=RUN),), overdue_ms=(1,)),
    o.RunForgotten(RUN, forgotten=True),
    o.RunsForgotten(2, 1, RUN),
    o.RunCancelled(RUN, o.Unconfirmed(token=7, may_run_ms=5)),
    o.PauseSet(is_changed=False),
    o.JobsDeclared(("a",), o.QuotaUsage("a", "", c.QuotaResource.RUNS, 1, 1)),
    o.OutputKept(is_kept=True),
    o.OutputFound(Output(key="k", attempt=1, token=7, host="web1", text="disk full", kept_unix_ms=5)),
    o.Done(RUN),
    o.AttemptsExhausted(RUN),
    o.TooFewSlots("gpu", 5, 4),
    o.HoldBusy(),
    o.HoldAsked(Asked("deploy", "ann", "ops", 5)),
)
NEVER_TO_CALLERS = (o.Passed, o.Refusal)
OF_MEMBERS = (o.MemberChanged,)
"""These outcomes are translated in server/services/members.py."""
OF_QUOTAS = (o.QuotaSet, o.Quotas)
"""These outcomes are translated in server/services/quotas.py."""


def test_every_state_machine_result_type_maps_to_a_response_or_an_error_or_is_internal():
    answered = {type(answer) for answer in ANSWERS}
    elsewhere = {*ERROR_OUTCOMES, *NEVER_TO_CALLERS, *OF_MEMBERS, *OF_QUOTAS}
    assert answered | elsewhere == set(get_args(o.Outcome))


@pytest.mark.parametrize("outcome", ANSWERS, ids=lambda outcome: type(outcome).__name__)
def test_every_response_outcome_can_be_encoded(outcome):
    fitting = 0
    for method in METHODS.values():
        if not isinstance(outcome, next(iter(get_type_hints(method.encode).values()))):
            continue
        try:
            fields = method.encode(outcome, 1234)
        except AssertionError, Refused:
            continue
        assert method.response(**fields).clock_ms == 1234  # type: ignore[attr-defined]
        fitting += 1
    assert fitting > 0


def test_every_outcome_in_the_protobuf_enum_is_produced_by_some_server_response():
    said = {METHODS["Lock"].encode(answer, 0)["outcome"] for answer in ANSWERS[:8]}
    said |= {METHODS["Unlock"].encode(answer, 0)["outcome"] for answer in ANSWERS[8:13]}
    said |= {METHODS["Renew"].encode(ANSWERS[13], 0)["outcome"]}
    said |= {METHODS["Convert"].encode(answer, 0)["outcome"] for answer in ANSWERS[-5:-1]}
    said |= {METHODS["Ask"].encode(ANSWERS[-1], 0)["outcome"]}
    assert said == set(pb.Outcome.values()) - {pb.OUTCOME_UNSPECIFIED}


@pytest.mark.parametrize("name", METHODS)
def test_row_of_an_rpc_names_the_command_that_its_decoder_returns(name):
    assert METHODS[name].command_type is get_type_hints(METHODS[name].command)["return"]
