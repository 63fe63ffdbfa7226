"""Calls the handover and event services over gRPC, and turns their errors into messages and exit codes."""

import json
import os
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NoReturn

from lockd.cli import exits
from lockd.cli.connect import PERMISSION_HINT
from lockd.cli.output.hints import is_given, see
from lockd.cli.workflows.services import Access
from lockd.escape import escaped
from lockd.workflows.passwords import has_password

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from lockd_client._rpc.channel_pool import ChannelPool
    from lockd_client._rpc.retry import Failure


RETRY_PAUSE_S = 0.5
"""The pause before a call to an unavailable service is retried."""

RESTART_WAIT_S = 60.0
"""How long `--follow` waits for a service that has gone away, because it may be restarting."""

STARTUP_WAIT_S = 3.0
"""How long a call without --timeout waits for a service that refuses connections, because it may be starting."""

PAGE_SIZE = 500

_REFUSALS = {
    "FAILED_PRECONDITION": exits.ANSWER_IS_NO,
    "INVALID_ARGUMENT": exits.DATA,
    "UNAUTHENTICATED": exits.NOPERM,
    "RESOURCE_EXHAUSTED": exits.UNAVAILABLE,
}
"""The exit code for each gRPC status that needs no explanation beyond the service's own message."""


class NameDenied(exits.Failure):
    """The service has denied a call although the caller's role may suffice, so it may accept one for other names."""


@dataclass(slots=True)
class Connection:
    """An open channel to a workflow service. A call that fails makes the command exit with a matching code."""

    access: Access
    endpoint: str
    _channels: ChannelPool = field(repr=False)
    _has_had_reply: bool = field(default=False, init=False)

    def unary[**P, Reply: "Message"](
        self, method: str, request: Callable[P, Message], reply: type[Reply]
    ) -> Callable[P, Reply]:
        """Returns a function that calls a method with the fields of its request, and returns the reply."""
        return lambda *args, **fields: self._call(method, request(*args, **fields), reply)

    def stream[**P, Reply: "Message"](
        self, method: str, request: Callable[P, Message], reply: type[Reply]
    ) -> Callable[P, Iterator[Reply]]:
        """Returns a function that calls a streaming method with the fields of its request, and yields the replies."""
        return lambda *args, **fields: self._watch(method, request(*args, **fields), reply)

    def _call[Reply: "Message"](self, method: str, request: Message, reply: type[Reply]) -> Reply:
        """Makes a unary call, and returns the reply.

        The call is retried while the service is unavailable, until the timeout. This is safe because all calls are
        idempotent.
        """
        from lockd_client._rpc.channel_pool import RpcError

        began = time.monotonic()
        end = began + self.access.timeout
        while True:
            timeout = max(0.01, end - time.monotonic())
            try:
                (only,) = self._replies(method, request, reply, is_unary=True, timeout=timeout)
            except RpcError as error:
                failure = error.failure
                is_transient = self._is_outage(failure) and failure.reason != "OUTAGE"
                if not failure.sent and not is_given("timeout"):  # Nothing is listening, or not yet.
                    end = min(end, began + STARTUP_WAIT_S)
                if not is_transient or time.monotonic() + RETRY_PAUSE_S > end:
                    self._exit(failure)
                time.sleep(RETRY_PAUSE_S)
            else:
                return only

    def _watch[Reply: "Message"](self, method: str, request: Message, reply: type[Reply]) -> Iterator[Reply]:
        """Yields the replies of a streaming call.

        If the connection breaks, the stream starts again from the beginning, so the caller must skip replies that it
        has seen.
        """
        from lockd_client._engine.watch_cursor import as_lost_connection
        from lockd_client._rpc.channel_pool import RpcError

        failing_since: float | None = None
        while True:
            try:
                for each in self._replies(method, request, reply):
                    failing_since = None
                    yield each
            except RpcError as error:
                failure = as_lost_connection(error.failure)
                failing_since = failing_since or time.monotonic()
                has_timed_out = time.monotonic() - failing_since > max(self.access.timeout, RESTART_WAIT_S)
                if not self._is_outage(failure) or has_timed_out:
                    self._exit(failure)
                time.sleep(RETRY_PAUSE_S)
            else:
                return

    def _replies[Reply: "Message"](
        self, method: str, request: Message, reply: type[Reply], **options: Any
    ) -> Iterator[Reply]:
        """Makes one attempt at a call, and yields its replies. Raises RpcError if it fails."""
        from lockd_client._sync.responses import read

        path = f"/{self.access.service.protocol}/{method}"
        with self._channels.open(self.endpoint, path, request, reply, **options) as rpc:
            while (each := read(rpc)) is not None:
                self._has_had_reply = True
                yield each

    def _is_outage(self, failure: Failure) -> bool:
        """Returns whether the service is unavailable. Until it has replied, a TLS error means wrong settings."""
        return failure.code == "UNAVAILABLE" and (self._has_had_reply or failure.give_up_after > 0)

    def _exit(self, failure: Failure) -> NoReturn:
        """Exits with the message and the exit code that belong to a failed call."""
        from lockd_client._grpc.calls import Cause
        from lockd_client._rpc.channel_pool import HTTP_PORT

        name, details = self.access.service.name, escaped(failure.details)
        match failure.code:
            case "NOT_FOUND":
                exits.fail(f"{details}; {see(name + ' list')}", exits.ANSWER_IS_NO)
            case code if code in _REFUSALS:
                exits.fail(f"refused, and nothing was changed: {details}", _REFUSALS[code])
            case "PERMISSION_DENIED":
                kind = exits.Failure if failure.detail.required_role else NameDenied
                raise kind(f"refused, and nothing was changed: {details}; {PERMISSION_HINT}", exits.NOPERM)
            case "UNIMPLEMENTED":
                exits.fail(f"the {name} service at {self.endpoint} is too old for this; upgrade it", exits.UNAVAILABLE)
            case "DEADLINE_EXCEEDED":
                exits.fail(f"no answer from {self.endpoint} in time; {see(name + ' list')}", exits.TEMPFAIL)
            case "UNAVAILABLE" if failure.reason:
                exits.fail(f"nothing was changed: {details}", exits.UNAVAILABLE)
            case "UNAVAILABLE":
                why = escaped(failure.summary).removeprefix(f"{failure.code}: ")
                if failure.cause is Cause.NOT_HTTP2:
                    why = HTTP_PORT.format(port=self.access.service.port)
                start = (
                    f"\nTo start one on this machine:\n  lockd {name} serve" if failure.cause is Cause.REFUSED else ""
                )
                exits.fail(f"no {name} service answers at {self.endpoint}: {why}{start}", exits.UNAVAILABLE)
        exits.fail(f"the call failed in the service: {details}", exits.SOFTWARE)


@contextmanager
def connected[Stub](access: Access, stub: Callable[[Connection], Stub]) -> Iterator[Stub]:
    """Yields a stub for the workflow service that the options or the environment name."""
    from lockd_client._config.settings import ClientArguments, resolve
    from lockd_client._rpc.channel_pool import ChannelPool
    from lockd_client._rpc.credentials import Credentials
    from lockd_client.errors import InvalidArgument

    service = access.service
    address = access.address or os.environ.get(service.variable) or service.default
    try:
        given = ClientArguments(
            endpoints=[address if ":" in address else f"{address}:{service.port}"],
            cacert=access.cacert,
            token_file=access.token_file,
            insecure=access.insecure,
        )
        settings = resolve(given, os.environ)
        credentials = Credentials(settings)
    except InvalidArgument as error:
        exits.fail(escaped(error.last_error), exits.DATA)
    with closing(ChannelPool(credentials)) as channels:
        yield stub(Connection(access, settings.endpoints[0], channels))


def listed[Reply: "Message"](
    call: Callable[..., Any], rows_of: Callable[[Any], Iterable[Reply]], limit: int
) -> list[Reply]:
    """Follows the pages of a List call until it has `limit` rows, or all of them."""
    found: list[Reply] = []
    token = ""
    while (size := min(PAGE_SIZE, limit - len(found))) > 0:
        page = call(page_size=size, page_token=token)
        found += rows_of(page)
        if not (token := page.next_page_token):
            break
    return found


def refuse_password(name: str, text: str, instead: str) -> None:
    """Exits if the argument `name` contains a URI with a password. `instead` tells the user what to do."""
    if has_password(text):
        exits.fail(
            f"{name} contains a password, which other users could read in the process list, and which would stay in "
            f"your shell history. {instead}",
            exits.DATA,
        )


def resolve_paths(request: dict[str, str]) -> dict[str, Any]:
    """Returns a handover request with absolute SQLite paths, or exits if the working directory is gone."""
    from lockd_client._ensembl.uris import with_absolute_paths
    from lockd_client.errors import InvalidArgument

    try:
        return with_absolute_paths(request)
    except InvalidArgument as error:
        exits.fail(escaped(error.last_error), exits.DATA)


def new_request_id() -> str:
    """Returns a new ID for a request, by which the service recognises a retry of it."""
    return str(uuid.uuid4())


def as_dict(message: Message) -> dict[str, Any]:
    """Converts a protobuf message to a dict for JSON output. Unlike protobuf's own mapping, it keeps the field names
    and writes 64-bit integers as numbers.
    """
    found: dict[str, Any] = {}
    for each in message.DESCRIPTOR.fields:
        value = getattr(message, each.name)
        if each.is_repeated:
            found[each.name] = [_json_value(each, one) for one in value]
        elif each.message_type and not message.HasField(each.name):
            found[each.name] = None
        else:
            found[each.name] = _json_value(each, value)
    return found


def _json_value(descriptor: Any, value: Any) -> Any:
    if descriptor.enum_type:
        return descriptor.enum_type.values_by_number[value].name
    if descriptor.message_type is None:
        return value
    return _struct_as_dict(value) if descriptor.message_type.full_name == "google.protobuf.Struct" else as_dict(value)


def _struct_as_dict(struct: Any) -> Any:
    """Converts a protobuf Struct to a dict. A Struct stores all numbers as floats, so whole ones become integers."""
    from google.protobuf import json_format

    text = json.dumps(json_format.MessageToDict(struct))
    return json.loads(text, parse_float=lambda number: int(float(number)) if number.endswith(".0") else float(number))
