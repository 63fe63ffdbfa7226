"""Calls by method and outcome, whichever way they come: one by one over gRPC, on a stream, or over HTTP."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from time import monotonic
from types import TracebackType
from typing import Any, TypeVar

from google.protobuf.descriptor import ServiceDescriptor

from lockd.access.errors import Reason, Refused
from lockd.metrics.histogram import Distribution
from lockd.metrics.spans import Spans
from lockd_client.proto import lockd_pb2 as pb

SECONDS = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

OK = 0
"""The outcome of an answer that has no field of this name."""

LEFT = "LEFT"
"""The outcome of a call whose caller did not wait for the answer."""

NOT_DONE = "NOT_DONE"
"""The outcome of lockapi's calls that were answered with success = false."""

HTTP = "HTTP"
"""The method of a request over HTTP whose caller was refused before it was looked at."""


def label(service: ServiceDescriptor, method: str) -> str:
    """Its name; of other APIs than lockd.v1 with their service before it."""
    return method if service.file is pb.DESCRIPTOR else f"{service.name}.{method}"


T = TypeVar("T")

Answered = tuple[str, dict[str, Any], float]
"""A call's method, the fields of its response, and when it began, by time.monotonic()."""

_OF_NOBODY = nullcontext()


class Calls:
    def __init__(self, spans: Spans | None = None) -> None:
        self._spans = spans
        self._counts: defaultdict[tuple[str, int | str], int] = defaultdict(int)
        self.durations: dict[str, Distribution] = {}
        """By method. Of calls that were answered, without those that waited for a lock."""
        self._noted: list[tuple[float, Iterable[Answered]]] = []
        self.note = self._count_answered if spans else self._noted.append
        """Takes when calls of a stream were answered, and the calls. They are counted by work_in(), unless spans say
        when they ended.
        """

    def one(self, method: str, *gone: type[BaseException]) -> "Call":
        """A context for one call, from its arrival to its answer. gone: with these its caller has left."""
        return Call(self, method, gone)

    def caused_by(self, headers: Callable[[], Iterable[tuple[str, Any]] | None]) -> AbstractContextManager[None]:
        """For a request with these headers, and the calls that it makes."""
        return self._spans.caused_by(dict(headers() or ())) if self._spans else _OF_NOBODY

    @contextmanager
    def refusals(self, method: str) -> Iterator[None]:
        """For what is done before a call is asked for: it counts where that is refused."""
        try:
            yield
        except Refused as refused:
            self.count(method, refused.reason.name)
            raise

    def work_in(self) -> None:
        """Counts what was noted."""
        for answered in self._noted:
            self._count_answered(answered)
        self._noted.clear()

    def _count_answered(self, answered: tuple[float, Iterable[Answered]]) -> None:
        """Those that are alike, as most of one message are, are counted together."""
        now, calls = answered
        alike: dict[tuple[str, int, float, bool], int] = {}
        for method, fields, begun in calls:
            kind = method, fields.get("outcome", OK), begun, not fields.get("waited_ms")
            alike[kind] = alike.get(kind, 0) + 1
        for (method, outcome, begun, is_prompt), times in alike.items():
            self.count(method, outcome, now - begun, times)
            if is_prompt and outcome != pb.TIMED_OUT:
                self.time(method, now - begun, times)

    def count(self, method: str, outcome: int | str, seconds: float = 0.0, times: int = 1) -> None:
        """outcome: the API's number of it, or the name of what stands in for one."""
        self._counts[method, outcome] += times
        if self._spans:
            for _ in range(times):
                self._spans.add(method, _name(outcome), seconds)

    def time(self, method: str, seconds: float, times: int = 1) -> None:
        found = self.durations.get(method)
        if found is None:
            found = self.durations[method] = Distribution(SECONDS)
        found.put(seconds, times)

    def counts(self) -> Counter[tuple[str, str]]:
        """By method and outcome, with the names that the API gives them."""
        self.work_in()
        found: Counter[tuple[str, str]] = Counter()
        for (method, outcome), count in self._counts.items():
            found[method, _name(outcome)] += count
        return found


class Call:
    __slots__ = ("_begun", "_calls", "_gone", "_method", "_response")

    def __init__(self, calls: Calls, method: str, gone: Sequence[type[BaseException]]) -> None:
        self._calls, self._method = calls, method
        self._gone: tuple[type[BaseException], ...] = (asyncio.CancelledError, *gone)
        self._begun = monotonic()
        self._response: Any = None

    def answer(self, response: T) -> T:
        """response: the message, which is returned."""
        self._response = response
        return response

    def __enter__(self) -> "Call":
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        seconds = monotonic() - self._begun
        if error is None:
            self._note_answer(self._response, seconds)
        elif isinstance(error, Refused):
            self._calls.count(self._method, error.reason.name, seconds)
        elif isinstance(error, self._gone):
            self._calls.count(self._method, LEFT, seconds)
        else:
            self._calls.count(self._method, Reason.INTERNAL.name, seconds)

    def _note_answer(self, response: Any, seconds: float) -> None:
        outcome = getattr(response, "outcome", None)
        if outcome is None:
            self._calls.count(self._method, OK if getattr(response, "success", True) else NOT_DONE, seconds)
            has_waited = response is None
        else:
            self._calls.count(self._method, outcome, seconds)
            has_waited = outcome == pb.TIMED_OUT or (outcome == pb.GRANTED and response.waited_ms > 0)
        if not has_waited:
            self._calls.time(self._method, seconds)


def _name(outcome: int | str) -> str:
    if isinstance(outcome, str):
        return outcome
    return pb.Outcome.Name(outcome) if outcome else "OK"
