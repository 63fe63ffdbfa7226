"""Assembles the ASGI application of a node from its API, console, compatibility and monitoring routes."""

from collections.abc import Iterable

from lockd.gateway import compat, lockd_v1
from lockd.gateway.console import LOCKD
from lockd.serving.http import console, monitoring
from lockd.serving.http.app_factory import api_routes, create_app
from lockd.serving.http.browser_guard import BrowserGuard
from lockd.serving.http.calls import HttpContext
from lockd.serving.http.openapi import routes as openapi
from lockd.serving.http.routes import Route


def application(
    api: tuple[Route, ...], context: HttpContext, hosts: Iterable[str], origins: Iterable[str], *, requires_tokens: bool
) -> BrowserGuard:
    """Returns the node's HTTP application with the routes `api`. See BrowserGuard for the last three arguments."""
    routes = [
        *api_routes(api, context),
        *console.routes(LOCKD),
        *compat.routes(context),
        *openapi.routes(lockd_v1.api(api)),
        *monitoring.routes(context),
    ]
    return create_app(routes, hosts, origins, requires_tokens=requires_tokens, origins_in="http_origins in cluster.yml")
