"""Serves /metrics and the liveness and readiness probes."""

import json
from collections.abc import Callable
from functools import partial

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import Receive, Scope

from lockd.serving.caller import Caller
from lockd.serving.health import Checks, all_pass
from lockd.serving.http.browser_guard import PROBES
from lockd.serving.http.calls import Endpoint, HttpContext, MetricsSource


def routes(context: HttpContext) -> list[BaseRoute]:
    monitor = context.exporter
    if monitor is None:
        return []
    probes = dict(zip(PROBES, (monitor.live, monitor.ready), strict=True))
    return [
        Route("/metrics", Metrics(context, monitor), methods=["GET"]),
        *(Route(path, partial(_probe, check), methods=["GET"]) for path, check in probes.items()),
    ]


class Metrics(Endpoint):
    """Serves the Prometheus metrics to an authenticated caller."""

    def __init__(self, context: HttpContext, source: MetricsSource) -> None:
        super().__init__(context)
        self._source = source

    async def answer(self, caller: Caller, scope: Scope, _receive: Receive) -> Response:
        await self._context.limits.scheduler.take(caller.key)
        body, media_type = self._source.text(Headers(scope=scope).get("accept", ""), caller.credential)
        self._context.limits.scheduler.exhaust()
        return Response(body, headers={"content-type": media_type})


async def _probe(check: Callable[[], Checks], _request: Request) -> Response:
    """Reports health checks as JSON, with status 200 if all pass and 503 otherwise."""
    checks = check()
    is_healthy = all_pass(checks)
    report = {
        "status": "ok" if is_healthy else "failed",
        "checks": {name: failure or "ok" for name, failure in checks.items()},
    }
    return Response(json.dumps(report, indent=2) + "\n", 200 if is_healthy else 503, media_type="application/json")
