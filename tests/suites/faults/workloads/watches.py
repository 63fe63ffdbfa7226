"""A workload that watches all locks with the blocking client, the asyncio client and server-sent events."""

import asyncio
import itertools
import json
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import httpx

from lockd_client import Compacted, Event, Mode
from tests.suites.faults.workloads.host import ClientHost
from tests.support.eventually import TIMEOUT_S, sleep_in_real_time
from tests.support.load import Workload
from tests.support.tally import Seen, Tally

WATCHERS = {0: ["blocking"], 1: ["asyncio", "http"]}
"""The watchers on each client host."""

HTTP_SILENCE_S = 5.0
RECONNECT_S = 0.1

Record = Callable[[Tally], None]


def _seen(watcher: str, event: Event) -> Tally:
    wants = {name: mode is Mode.SHARED for name, mode in event.wants}
    return Tally(events=[Seen(watcher, event.revision, event.kind.value, event.token, event.owner, wants)])


def _skip_missed_events(host: ClientHost, watcher: str, revision: int, record: Record) -> int:
    """Returns the current revision, after which a compacted watch resumes. A node forgets events when it restarts."""
    with host.client() as client:
        revision = max(revision, client.status().revision)
    record(Tally(events=[Seen(watcher, revision, "COMPACTED", 0, "", {})]))
    return revision


def _watch_blocking(host: ClientHost, revision: int, record: Record) -> None:
    with host.client() as client:
        while True:
            with suppress(Compacted):
                for event in client.watch(from_revision=revision + 1):
                    record(_seen("blocking", event))
                    revision = event.revision
            revision = _skip_missed_events(host, "blocking", revision, record)


def _watch_asyncio(host: ClientHost, revision: int, record: Record) -> None:
    async def watch(revision: int) -> None:
        async with host.async_client() as client:
            while True:
                with suppress(Compacted):
                    async for event in client.watch(from_revision=revision + 1):
                        record(_seen("asyncio", event))
                        revision = event.revision
                revision = _skip_missed_events(host, "asyncio", revision, record)

    asyncio.run(watch(revision))


def _watch_http(host: ClientHost, revision: int, record: Record) -> None:
    """Follows the manual: whenever the stream ends or is silent, it resumes on the next node with Last-Event-ID."""
    scheme, verify = ("https", ssl.create_default_context(cafile=host.cacert)) if host.cacert else ("http", False)
    headers = {"Authorization": f"Bearer {host.token}"} if host.token else {}
    answered_at = time.monotonic()
    with httpx.Client(verify=verify, headers=headers, timeout=HTTP_SILENCE_S, trust_env=False) as client:
        for endpoint in itertools.cycle(host.http_endpoints):
            resume = {"Last-Event-ID": str(revision)}
            with (
                suppress(httpx.TransportError),
                client.stream("GET", f"{scheme}://{endpoint}/v1/watch", headers=resume) as response,
            ):
                if response.status_code not in (200, 503):
                    assert json.loads(response.read())["reason"] == "COMPACTED", response.text
                    revision = _skip_missed_events(host, "http", revision, record)
                for message in _messages(response.iter_lines()) if response.is_success else ():
                    answered_at = time.monotonic()
                    record(Tally(events=[_seen_over_http(event) for event in json.loads(message["data"])["events"]]))
                    revision = int(message["id"])
            assert time.monotonic() - answered_at < 2 * TIMEOUT_S, "no node serves the watch"
            sleep_in_real_time(RECONNECT_S)


def _messages(lines: Iterator[str]) -> Iterator[dict[str, str]]:
    """Yields the fields of each complete server-sent event, except for the `problem` event that ends a stream."""
    fields: dict[str, str] = {}
    for line in lines:
        if line:
            name, _, value = line.partition(": ")
            fields[name] = value
            continue
        if "id" in fields:
            yield fields
        fields = {}


def _seen_over_http(event: dict[str, Any]) -> Seen:
    wants = {want["name"]: want["mode"] in ("SHARED", "SHARED_TREE", "SLOTS") for want in event["wants"]}
    kind = event["kind"].removeprefix("EVENT_")
    return Seen("http", int(event["revision"]), kind, int(event["token"]), event["owner"], wants)


@asynccontextmanager
async def watches(host: ClientHost) -> AsyncIterator[Workload]:
    """Three kinds of watchers follow all locks. With them, the checker also sees the order of every queue."""
    async with host.async_client() as client:
        revision = (await client.status()).revision
    functions = {"blocking": _watch_blocking, "asyncio": _watch_asyncio, "http": _watch_http}
    listeners = {f"{name} watch": partial(functions[name], host, revision) for name in WATCHERS[host.index]}
    yield Workload({}, listeners=listeners)
