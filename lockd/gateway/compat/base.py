"""What the older forms have in common: they are called as lockd.v1 is, and their errors are {"error": TEXT}."""

import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.gateway import problems, requests
from lockd.gateway.calls import Edge, query
from lockd.gateway.problems import Problem
from lockd_client._config import files


@dataclass(frozen=True, slots=True)
class Asked:
    """A request whose body has arrived. edge, caller: by which it makes its calls."""

    edge: Edge
    caller: Caller
    scope: Scope
    body: bytes

    async def ask(self, service: str, call: str, message: Message) -> Any:
        """Raises Refused."""
        return await self.edge.ask(service, call, message, self.caller)

    def rest_of_path(self, before: str) -> str:
        """Raises Refused."""
        return requests.rest_of_path(self.scope, before)

    def json(self) -> dict[str, Any]:
        """The body, which is an object. Raises Refused."""
        try:
            found = json.loads(self.body.decode())
        except UnicodeDecodeError:
            raise invalid("the body is not UTF-8") from None
        except json.JSONDecodeError as error:
            hint = files.json_hint(error.doc, error.pos) if error.doc.strip() else "; it is empty"
            raise invalid(f"the body is no JSON: {error}{hint}") from None
        except (ValueError, RecursionError) as error:
            raise invalid(f"the body is no JSON: {error}") from None
        if not isinstance(found, dict):
            raise invalid("the body is no JSON object")
        return found

    def text(self, name: str) -> str:
        """A field of the body. Raises Refused."""
        found = self.json().get(name)
        if not isinstance(found, str):
            raise invalid(f"{name} is missing" if found is None else f"{name} is no text")
        return checked(name, found)

    def query(self, *known: str) -> dict[str, str]:
        """The fields that there are. Raises Refused for others, and for one that is there twice."""
        found: dict[str, str] = {}
        for name, value in query(self.scope):
            if name not in known:
                raise invalid(f"{name[:100]!r} is no field of this query; it has {', '.join(known) or 'none'}")
            if name in found:
                raise invalid(f"{name} is given twice")
            found[name] = value
        return found


class Form:
    """An ASGI application that answers one path and its methods."""

    def __init__(self, edge: Edge, **answers: Callable[[Asked], Awaitable[Response]]) -> None:
        """answers: by method. They may raise Refused and Problem."""
        self._edge, self._answers = edge, answers
        self.methods = list(answers)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        verb = "GET" if scope["method"] == "HEAD" else scope["method"]
        bytes_max = 0 if verb == "GET" else self._edge.message_bytes

        async def answer(caller: Caller) -> Response:
            body = await requests.json_body(scope, receive, bytes_max)
            return await requests.while_there(self._answers[verb](Asked(self._edge, caller, scope, body)), receive)

        await self._edge.serve(answer, scope, receive, send, shown)


def shown(error: Refused | Problem) -> Response:
    """With the status and the headers of the same error of lockd.v1."""
    found = problems.of(error)
    said = {"error": str(error)[: problems.DETAIL_CHARACTERS_MAX]}
    if isinstance(error, Refused):
        said["reason"] = error.reason.name
    headers = {key: value for key, value in found.headers.items() if key not in ("content-type", "content-length")}
    return JSONResponse(said, found.status_code, headers)


def checked(what: str, text: str) -> str:
    """Raises Refused where text is nothing that UTF-8 can hold: JSON can write half a character."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise invalid(f"{what} is not Unicode text") from None
    return text


def invalid(what: str) -> Refused:
    return Refused(Reason.INVALID_ARGUMENT, what)
