"""Counts and times calls by method and outcome, whether they arrive as unary gRPC calls, on a stream or over HTTP."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from time import monotonic
from types import TracebackType
from typing import Any

from google.protobuf.descriptor import ServiceDescriptor

from lockd.serving.errors import Reason, Refused
from lockd.serving.metrics.histogram import Histogram
from lockd.serving.metrics.spans import Spans
from lockd_client.proto import lockd_pb2 as pb

SECONDS = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

OK = 0
"""The outcome that is recorded for a response without an `outcome` field."""

LEFT = "LEFT"
"""The outcome that is recorded when the caller disconnected or cancelled before the response."""

NOT_DONE = "NOT_DONE"
"""The outcome that is recorded for a lockapi call whose response has success = false."""

HTTP = "HTTP"
"""The method label of an HTTP request that failed authentication, before its RPC was considered."""


def label(service: ServiceDescriptor, method: str) -> str:
    """Returns the method label of an RPC. Methods outside lockd.v1 are prefixed with the name of their service."""
    return method if service.file is pb.DESCRIPTOR else f"{service.name}.{method}"


Answered = tuple[str, dict[str, Any], float]
"""Describes an answered call on a stream: its method, the fields of its response, and its monotonic start time."""

_NO_TRACE = nullcontext()

_ANSWERED_AT_ONCE = frozenset({pb.GRANTED, pb.HELD_BY_OTHER, pb.QUEUED})
"""A Lock with one of these outcomes has not waited, unless it has `waited_ms`. Any other outcome can end a wait, as
DONE does that of a standby host.
"""


class CallMetrics:
    """Counts calls by method and outcome, measures their durations, and optionally emits a trace span for each."""

    def __init__(self, spans: Spans | None = None) -> None:
        self._spans = spans
        self._counts: defaultdict[tuple[str, int | str], int] = defaultdict(int)
        self.durations: dict[str, Histogram] = defaultdict(lambda: Histogram(SECONDS))
        """The durations of answered calls, by method. Calls that may have waited for a lock are left out."""
        self._deferred: list[tuple[float, Iterable[Answered]]] = []
        self.record_batch = self._count_answered if spans else self._deferred.append
        """Records a batch of answered stream calls, given as (end time, calls).

        Counting is deferred until flush(), unless tracing is on, because a span must be emitted when its call ends.
        """

    def measure(self, method: str, *disconnects: type[BaseException]) -> CallTimer:
        """Returns a context manager that measures one call.

        The exceptions in `disconnects` mean that the caller left.
        """
        return CallTimer(self, method, disconnects)

    def trace_context(self, headers: Callable[[], Iterable[tuple[str, Any]] | None]) -> AbstractContextManager[None]:
        """Returns a context in which spans join the trace that the request's headers name, if tracing is on."""
        return self._spans.trace_context(dict(headers() or ())) if self._spans else _NO_TRACE

    @contextmanager
    def count_refusals(self, method: str) -> Iterator[None]:
        """Counts a refusal that happens before the call itself begins, for example while its request is parsed."""
        try:
            yield
        except Refused as refused:
            self.count(method, refused.reason.name)
            raise

    def flush(self) -> None:
        """Counts the stream calls whose counting was deferred."""
        for answered in self._deferred:
            self._count_answered(answered)
        self._deferred.clear()

    def _count_answered(self, answered: tuple[float, Iterable[Answered]]) -> None:
        now, calls = answered
        for method, fields, started in calls:
            outcome = fields.get("outcome", OK)
            self.count(method, outcome, now - started)
            if not _may_have_waited(method, outcome, fields.get("waited_ms", 0)):
                self.durations[method].observe(now - started)

    def count(self, method: str, outcome: int | str, seconds: float = 0.0) -> None:
        """Counts a finished call.

        `outcome` is a value of the API's Outcome enum, or a name such as a refusal reason.
        """
        self._counts[method, outcome] += 1
        if self._spans:
            self._spans.add(method, _name(outcome), seconds)

    def counts(self) -> Counter[tuple[str, str]]:
        """Returns the number of calls for each method and outcome name."""
        self.flush()
        totals: Counter[tuple[str, str]] = Counter()
        for (method, outcome), count in self._counts.items():
            totals[method, _name(outcome)] += count
        return totals


class CallTimer:
    """A context manager that records the outcome and the duration of one call when it exits."""

    __slots__ = ("_calls", "_disconnects", "_method", "_response", "_started")

    def __init__(self, calls: CallMetrics, method: str, disconnects: Sequence[type[BaseException]]) -> None:
        self._calls, self._method = calls, method
        self._disconnects: tuple[type[BaseException], ...] = (asyncio.CancelledError, *disconnects)
        self._started = monotonic()
        self._response: Any = None

    def record_response[T](self, response: T) -> T:
        """Remembers the response, so that its outcome can be counted, and returns it."""
        self._response = response
        return response

    def __enter__(self) -> CallTimer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        seconds = monotonic() - self._started
        if error is None:
            self._count_response(self._response, seconds)
        elif isinstance(error, Refused):
            self._calls.count(self._method, error.reason.name, seconds)
        elif isinstance(error, self._disconnects):
            self._calls.count(self._method, LEFT, seconds)
        else:
            self._calls.count(self._method, Reason.INTERNAL.name, seconds)

    def _count_response(self, response: Any, seconds: float) -> None:
        outcome = getattr(response, "outcome", None)
        if outcome is None:
            self._calls.count(self._method, OK if getattr(response, "success", True) else NOT_DONE, seconds)
            has_waited = response is None
        else:
            self._calls.count(self._method, outcome, seconds)
            has_waited = _may_have_waited(self._method, outcome, getattr(response, "waited_ms", 0))
        if not has_waited:
            self._calls.durations[self._method].observe(seconds)


def _may_have_waited(method: str, outcome: int, waited_ms: int) -> bool:
    return method == "Lock" and (waited_ms > 0 or outcome not in _ANSWERED_AT_ONCE)


def _name(outcome: int | str) -> str:
    if isinstance(outcome, str):
        return outcome
    return pb.Outcome.Name(outcome) if outcome else "OK"
