"""Provides WSGI middleware that rejects requests with a stale fencing token.

    app = FenceMiddleware(app, SqlMarks(engine, fence), name="nightly-report")

The check and the handler are not atomic: a slow request that has passed the check is not stopped by a later holder's
request. If that matters, pass `marks=None`, and check in the handler. It finds the parsed header in
`environ["lockd_client.fences"]`, and can call `SqlFence.check()` in its own transaction or write inside
`FileFence.write()`.

A StaleToken from the application, even from a generator, becomes a 409 response if nothing has been sent yet. If your
framework catches all exceptions itself, register an error handler that uses `web.problem()`.
"""

import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Any

from lockd_client.fence.errors import FenceError
from lockd_client.fence.marks import Marks
from lockd_client.fence.values import Fence
from lockd_client.fence.web import HEADER, KEY, PROBLEM_TYPE, REFUSALS, WRITING, NameOf, Rules, check, problem

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse, WSGIApplication, WSGIEnvironment

_HEADER = "HTTP_" + HEADER.upper().replace("-", "_")


class FenceMiddleware:
    """WSGI middleware that checks the Lockd-Fence header of each request."""

    def __init__(
        self,
        app: "WSGIApplication",
        marks: Marks | None = None,
        *,
        name: NameOf = None,
        methods: Collection[str] = WRITING,
        slots: bool = False,
    ) -> None:
        """Wrap a WSGI application.

        `marks` stores the highest tokens. With None, the handler must check the tokens. `name` and `methods` select the
        requests that need a token, as described in `web.Rules`. With `slots`, a slot of a semaphore permits writing,
        and each slot has its own mark.
        """
        self._app, self._marks = app, marks
        self._rules = Rules(name=name, methods=methods, slots=slots)

    def __call__(self, environ: "WSGIEnvironment", start_response: "StartResponse") -> Iterable[bytes]:
        begun: list[str] = []

        def guarded_start(status: str, *rest: Any) -> Any:
            begun.append(status)
            return start_response(status, *rest)

        def refuse(error: FenceError) -> bytes:
            status, body = problem(error)
            fields = [("Content-Type", PROBLEM_TYPE), ("Content-Length", str(len(body)))]
            # Replacing a started response requires exc_info, which the server re-raises if headers were sent.
            start_response(f"{status.value} {status.phrase}", fields, *([sys.exc_info()] if begun else []))
            return body

        try:
            environ[KEY] = self._checked(environ)
            answer = self._app(environ, guarded_start)
        except REFUSALS as error:
            return [refuse(error)]
        return answer if _is_complete(answer, environ) else _StreamedBody(answer, refuse)

    def _checked(self, environ: "WSGIEnvironment") -> tuple[Fence, ...]:
        lines = [environ[_HEADER]] if _HEADER in environ else []
        path = f"{environ.get('SCRIPT_NAME', '')}{environ.get('PATH_INFO', '')}"
        path = path.encode("latin-1").decode(errors="replace")  # WSGI passes the bytes as Latin-1
        fences = self._rules.fences(environ["REQUEST_METHOD"], path, lines)
        if self._marks is not None:
            for fence in fences:
                check(self._marks, fence)
        return fences


def _is_complete(answer: Iterable[bytes], environ: "WSGIEnvironment") -> bool:
    """Returns whether a response body is a list or a file, so that no application code runs while it is sent.

    Servers optimize these types, so they are not wrapped.
    """
    wrapper = environ.get("wsgi.file_wrapper")
    return isinstance(answer, list | tuple) or (isinstance(wrapper, type) and isinstance(answer, wrapper))


class _StreamedBody:
    """Wraps a response body that the application generates lazily, to turn a fence error in it into a response."""

    def __init__(self, answer: Iterable[bytes], refuse: Callable[[FenceError], bytes]) -> None:
        self._answer, self._refuse = answer, refuse
        self._parts: Iterator[bytes] | None = None

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        try:
            if self._parts is None:
                self._parts = iter(self._answer)
            return next(self._parts)
        except REFUSALS as error:
            self._parts = iter(())
            return self._refuse(error)

    def close(self) -> None:
        """Closes the wrapped body, as WSGI requires."""
        if hasattr(self._answer, "close"):
            self._answer.close()
