"""Builds an ASGI application from a list of routes. Nodes and the workflow services both use this module."""

from collections.abc import Iterable

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Match, Route

from lockd.serving.http import problems
from lockd.serving.http.browser_guard import BrowserGuard
from lockd.serving.http.calls import HttpContext, UnaryEndpoint
from lockd.serving.http.problems import Problem
from lockd.serving.http.requests import REST
from lockd.serving.http.routes import Route as ApiRoute
from lockd.serving.http.sse import StreamEndpoint


def create_app(
    routes: Iterable[BaseRoute], hosts: Iterable[str], origins: Iterable[str], *, requires_tokens: bool, origins_in: str
) -> BrowserGuard:
    """Returns an application that serves the routes behind a BrowserGuard, which takes the other arguments."""
    app = Starlette(routes=list(routes), exception_handlers={HTTPException: _not_routed})
    app.router.redirect_slashes = False  # a slash at the end may be part of a lock's name
    return BrowserGuard(app, hosts, origins, requires_tokens=requires_tokens, origins_in=origins_in)


def api_routes(table: Iterable[ApiRoute], context: HttpContext) -> list[BaseRoute]:
    """Returns a Starlette route for each entry of a table of API routes."""
    routes: list[BaseRoute] = []
    for route in table:
        # Only a name may contain slashes. Other fields match one segment, so that a path may go on after them.
        rest = f"{{rest:{REST}}}" if route.field == "name" else "/".join(f"{{{field}}}" for field in route.fields)
        path = f"{route.path}/{rest}{route.suffix}" if route.field else route.path
        method, _ = context.method(route.service, route.call)
        endpoint = StreamEndpoint(route, context) if method.server_streaming else UnaryEndpoint(route, context)
        routes.append(Route(path, endpoint, methods=[route.verb]))
    return routes


def _not_routed(request: Request, error: Exception) -> Response:
    """Returns the 404 or 405 response for a request that matches no route.

    A path may have a separate route for each HTTP method, so the Allow header is collected from all of them.
    """
    assert isinstance(error, HTTPException)
    if error.status_code == 404:
        return problems.to_response(Problem(404, "no such path"))
    at_path = [route for route in request.app.routes if route.matches(request.scope)[0] is not Match.NONE]
    methods = {method for route in at_path for method in getattr(route, "methods", None) or ()}
    allowed = {"allow": ", ".join(sorted(methods))}
    return problems.to_response(Problem(error.status_code, "method not allowed for this path", headers=allowed))
