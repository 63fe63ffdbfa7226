"""Spans for OpenTelemetry: one for each call, made when it has ended.

opentelemetry-api is the only package of it that is needed here. Whoever starts the process says where spans go.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from time import time_ns
from typing import Any

from lockd import __version__
from lockd.access.errors import Reason

FAULTS = frozenset(
    reason.name for reason in (Reason.INTERNAL, Reason.NO_LEADER, Reason.NO_ANSWER, Reason.OUTCOME_UNKNOWN)
)
"""Outcomes for which a server is to blame, and not its caller."""


class Spans:
    def __init__(self, provider: Any) -> None:
        """provider: an opentelemetry.trace.TracerProvider."""
        self._tracer = provider.get_tracer("lockd", __version__)

    @contextmanager
    def caused_by(self, headers: Mapping[str, str]) -> Iterator[None]:
        """What is added meanwhile belongs to the caller's trace, where the headers name one."""
        from opentelemetry import context, propagate

        token = context.attach(propagate.extract(headers))
        try:
            yield
        finally:
            context.detach(token)

    def add(self, method: str, outcome: str, seconds: float) -> None:
        """A call that has just ended."""
        from opentelemetry.trace import SpanKind, StatusCode

        ended = time_ns()
        attributes = {"rpc.system": "lockd", "rpc.method": method, "lockd.outcome": outcome}
        begun = ended - int(seconds * 1e9)
        span = self._tracer.start_span(f"lockd {method}", kind=SpanKind.SERVER, attributes=attributes, start_time=begun)
        if outcome in FAULTS:
            span.set_status(StatusCode.ERROR, outcome)
        span.end(ended)


def wanted() -> Spans | None:
    """None unless this process was started with a tracer provider, as `opentelemetry-instrument` does it."""
    try:
        from opentelemetry import trace
    except ImportError:
        return None
    provider = trace.get_tracer_provider()
    return None if isinstance(provider, trace.ProxyTracerProvider) else Spans(provider)
