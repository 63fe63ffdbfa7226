"""Describes protected resources as JSON values, such as `{"kind": ..., ...}`, which can be passed to another process.

A holder's only action is to write a string to a resource, with a lock name and a fencing token.
"""

import asyncio
import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from sqlalchemy import Column, Integer, MetaData, String, Table, create_engine, select
from sqlalchemy.engine import Engine
from sqlalchemy.pool import NullPool

from lockd_client.fence import Fence
from lockd_client.fence.asgi import FenceMiddleware, Message, Receive, Scope, Send
from lockd_client.fence.file import FileFence, FileMarks
from lockd_client.fence.sql import SqlFence
from lockd_client.fence.web import header
from tests.support.eventually import eventually

METADATA = MetaData()
FENCE = SqlFence(METADATA)
WRITTEN = Table(
    "written",
    METADATA,
    Column("id", Integer, primary_key=True),
    Column("name", String(100), nullable=False),
    Column("token", Integer, nullable=False),
    Column("text", String(100), nullable=False),
)

WAITING = {
    "postgresql": "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
    "mysql": "SELECT count(*) FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'",
}

Answer = tuple[int, dict[str, Any]]


class Refused(Exception):
    """An HTTP service rejected the write. `status` and `problem` hold its response."""

    def __init__(self, status: int, problem: dict[str, Any]) -> None:
        super().__init__(status, problem)
        self.status, self.problem = status, problem


def write(resource: dict[str, Any], name: str, token: int, text: str) -> None:
    """Writes a string to a resource through its fence. Raises StaleToken or Refused if the fence rejects it."""
    match resource["kind"]:
        case "sql":
            _write_row(resource["url"], name, token, text)
        case "file":
            with FileFence(resource["path"]).write(token) as path:
                path.write_text(text)
        case "unguarded":
            Path(resource["path"]).write_text(text)
        case "wsgi":
            _check(put_over_http(resource["url"], header(Fence(name, token)), text))
        case "asgi":
            _check(asyncio.run(put_to_asgi(_service(resource), header(Fence(name, token)), text)))


def read(resource: dict[str, Any], name: str) -> str:
    """Returns the string that was last written to a resource."""
    if resource["kind"] != "sql":
        return Path(resource["path"]).read_text()
    rows = select(WRITTEN.c.text).where(WRITTEN.c.name == name).order_by(WRITTEN.c.id)
    with create_engine(resource["url"], poolclass=NullPool).connect() as connection:
        return str(connection.scalars(rows).all()[-1])


def wait_until_one_waits(engine: Engine) -> None:
    """Returns once a transaction in a database server is waiting for a lock."""

    def one_waits() -> bool:
        with engine.connect() as connection:
            return bool(connection.exec_driver_sql(WAITING[engine.dialect.name]).scalar())

    # InnoDB refreshes innodb_trx only if nobody has read it for 0.1 s, so faster polling would never see a change.
    eventually(one_waits, every_s=0.2)


def put_over_http(url: str, headers: dict[str, str], text: str = "") -> Answer:
    request = urllib.request.Request(url, text.encode(), headers, method="PUT")
    try:
        with urllib.request.urlopen(request) as answer:
            return answer.status, json.loads(answer.read())
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.loads(error.read())


async def put_to_asgi(
    app: FenceMiddleware, headers: dict[str, str], text: str = "", *, path: str = "/", method: str = "PUT"
) -> Answer:
    """Sends one PUT request to an ASGI application in this process."""
    sent: list[Message] = []

    async def receive() -> Message:
        return {"type": "http.request", "body": text.encode(), "more_body": False}

    async def send(message: Message) -> None:
        sent.append(message)

    fields = [(name.lower().encode(), value.encode("latin-1")) for name, value in headers.items()]
    await app({"type": "http", "method": method, "path": path, "headers": fields}, receive, send)
    return sent[0]["status"], json.loads(b"".join(message["body"] for message in sent[1:]))


def _write_row(url: str, name: str, token: int, text: str) -> None:
    with create_engine(url, poolclass=NullPool).begin() as connection:
        FENCE.check(connection, name, token)
        connection.execute(WRITTEN.insert().values(name=name, token=token, text=text))


def _service(resource: dict[str, Any]) -> FenceMiddleware:
    """Builds one instance of a web service, whose marks are shared with the other instances."""

    async def store(scope: Scope, receive: Receive, send: Send) -> None:
        Path(resource["path"]).write_bytes((await receive())["body"])
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"{}"})

    return FenceMiddleware(store, FileMarks(resource["marks"]))


def _check(answer: Answer) -> None:
    if answer[0] != 200:
        raise Refused(*answer)
