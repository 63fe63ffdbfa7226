"""Serves /metrics and the liveness and readiness probes."""

import json
from collections.abc import Callable

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import Receive, Scope, Send

from lockd.serving.caller import Caller
from lockd.serving.health import Checks, all_pass
from lockd.serving.http.browser_guard import PROBES
from lockd.serving.http.calls import HttpContext, MetricsSource


def routes(context: HttpContext) -> list[BaseRoute]:
    monitor = context.exporter
    if monitor is None:
        return []
    probes = dict(zip(PROBES, (monitor.health.live, monitor.health.ready), strict=True))
    return [
        Route("/metrics", Metrics(context, monitor), methods=["GET"]),
        *(Route(path, Probe(check), methods=["GET"]) for path, check in probes.items()),
    ]


class Metrics:
    """An ASGI application that serves the Prometheus metrics to an authenticated caller."""

    def __init__(self, context: HttpContext, source: MetricsSource) -> None:
        self._context, self._source = context, source

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        context = self._context

        async def handler(caller: Caller) -> Response:
            await context.limits.scheduler.take(caller.key)
            body, media_type = self._source.text(Headers(scope=scope).get("accept", ""), caller.credential)
            context.limits.scheduler.exhaust()
            return Response(body, headers={"content-type": media_type})

        await context.serve(handler, scope, receive, send)


class Probe:
    """An ASGI application that reports health checks as JSON, with status 200 if all pass and 503 otherwise."""

    def __init__(self, checks: Callable[[], Checks]) -> None:
        self._checks = checks

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        checks = self._checks()
        is_healthy = all_pass(checks)
        report = {
            "status": "ok" if is_healthy else "failed",
            "checks": {name: failure or "ok" for name, failure in checks.items()},
        }
        response = Response(
            json.dumps(report, indent=2) + "\n", 200 if is_healthy else 503, media_type="application/json"
        )
        await response(scope, receive, send)
