"""Emits an OpenTelemetry span for each call when the call ends.

This requires only the opentelemetry-api package. The program that starts the process configures the exporter.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from time import time_ns
from typing import Any

from lockd import __version__
from lockd.serving.errors import Reason

FAULTS = frozenset(
    reason.name for reason in (Reason.INTERNAL, Reason.NO_LEADER, Reason.NO_ANSWER, Reason.OUTCOME_UNKNOWN)
)
"""The outcomes that are the server's fault rather than the caller's. Their spans get the status ERROR."""


class Spans:
    """Creates the spans of finished calls."""

    def __init__(self, provider: Any) -> None:
        """Gets lockd's tracer from `provider`, which is an opentelemetry.trace.TracerProvider."""
        self._tracer = provider.get_tracer("lockd", __version__)

    @contextmanager
    def trace_context(self, headers: Mapping[str, str]) -> Iterator[None]:
        """Makes the spans added in this context part of the caller's trace, if the headers name one."""
        from opentelemetry import context, propagate

        token = context.attach(propagate.extract(headers))
        try:
            yield
        finally:
            context.detach(token)

    def add(self, method: str, outcome: str, seconds: float) -> None:
        """Emits the span of a call that has just ended and took `seconds`."""
        from opentelemetry.trace import SpanKind, StatusCode

        ended = time_ns()
        attributes = {"rpc.system": "lockd", "rpc.method": method, "lockd.outcome": outcome}
        started = ended - int(seconds * 1e9)
        span = self._tracer.start_span(
            f"lockd {method}", kind=SpanKind.SERVER, attributes=attributes, start_time=started
        )
        if outcome in FAULTS:
            span.set_status(StatusCode.ERROR, outcome)
        span.end(ended)


def if_configured() -> Spans | None:
    """Returns a Spans if the process has a tracer provider, as under `opentelemetry-instrument`, and None otherwise."""
    try:
        from opentelemetry import trace
    except ImportError:
        return None
    provider = trace.get_tracer_provider()
    return None if isinstance(provider, trace.ProxyTracerProvider) else Spans(provider)
