"""Tests the OpenTelemetry spans that a node emits when its process has a tracer provider."""

import asyncio

import grpc
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from lockd.serving.metrics import spans
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.support.node import StreamClient, running_with_http

TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = {"traceparent": f"00-{TRACE}-b7ad6b7169203331-01"}


def test_each_call_has_a_span_in_its_callers_trace(monkeypatch: pytest.MonkeyPatch):
    taken = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(taken))
    monkeypatch.setattr(spans, "if_configured", lambda: spans.Spans(provider))

    async def go() -> None:
        async with running_with_http() as (node, http), grpc.aio.insecure_channel(f"127.0.0.1:{node.port}") as channel:
            locks = lockd_pb2_grpc.LockServiceStub(channel)
            await http.post("/v1/lock", json={"name": "a"}, headers=PARENT)
            await locks.Lock(pb.LockRequest(name="a"), metadata=tuple(PARENT.items()))
            async with StreamClient(locks.Stream()) as talk:
                await talk.send(pb.Operation(id=1, is_locked=pb.IsLockedRequest(name="a")))
                await talk.result()

    asyncio.run(go())
    found = [
        (span.name, (span.attributes or {})["lockd.outcome"], f"{span.context.trace_id:032x}" == TRACE)
        for span in taken.get_finished_spans()
        if span.context and span.name != "lockd Stream"
    ]
    assert found == [
        ("lockd Lock", "GRANTED", True),
        ("lockd Lock", "HELD_BY_OTHER", True),
        ("lockd IsLocked", "OK", False),
    ]


def test_spans_are_disabled_without_a_tracer_provider():
    assert spans.if_configured() is None
