"""Serves the unary RPCs of lockd.v1, by turning each request into a command and its outcome into a response."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from google.protobuf.message import Message

from lockd.access.admission import Admission
from lockd.access.caller import Caller
from lockd.access.prerequisites import catch_up
from lockd.machine.apply import is_in_force
from lockd.machine.commands import Command
from lockd.server.services import translate
from lockd.server.services.dispatch import METHODS, Method
from lockd.server.services.translate import Fields, RequestContext


class UnaryService:
    """Implements a gRPC service from a table of methods (see dispatch.py).

    Each row becomes a method that takes the request and its Caller, and returns the response or raises Refused.
    """

    def __init__(self, admission: Admission, methods: Mapping[str, Method] = METHODS) -> None:
        self._admission, self._methods = admission, methods

    def __getattr__(self, name: str) -> Callable[[Any, Caller], Awaitable[Any]]:
        try:
            return partial(answer, self._admission, self._methods[name])
        except KeyError:
            raise AttributeError(name) from None


async def answer(admission: Admission, method: Method, message: Any, caller: Caller) -> Message:
    """Runs one unary RPC and returns its response, or raises Refused. Cancelling the task counts as a disconnect."""
    context = RequestContext(caller.identity, caller.credential, admission.clock_ms)
    command = method.command(message, admission.replica.calls.new_call(), context)
    if method.may_be_stale and translate.is_stale(message):
        return method.response(**stale(admission, method, command, caller))
    outcome = await admission.commit(command, caller)
    return method.response(**method.encode(outcome, admission.clock_ms))


async def answer_if_in_force(admission: Admission, method: Method, message: Any, caller: Caller) -> Message:
    """Runs an RPC that lists or removes something, without enabling the state machine version that introduced it.

    Until that version is in force there is nothing to list or remove, so the response is empty.
    """
    if not is_in_force(admission.replica.state, method.command_type):
        context = RequestContext(caller.identity, caller.credential, admission.clock_ms)
        admission.check(method.command(message, admission.replica.calls.new_call(), context), caller)
        await catch_up(admission.replica, admission.timeout().work_s)
        if not is_in_force(admission.replica.state, method.command_type):
            empty: Fields = {"clock_ms": admission.clock_ms}
            return method.response(**empty)
    return await answer(admission, method, message, caller)


def stale(admission: Admission, method: Method, command: Command, caller: Caller) -> Fields:
    """Answers a read from this node's applied state, and adds to the response how stale that state may be."""
    replica = admission.replica
    fields = method.encode(admission.read_stale(command, caller), admission.clock_ms)
    fields["staleness"] = {"applied_index": replica.journal.applied, "news_age_ms": replica.news_age_ms}
    return fields
