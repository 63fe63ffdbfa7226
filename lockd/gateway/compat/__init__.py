"""Implements the REST APIs of other lock services, so that their existing clients work with lockd."""

from collections.abc import Callable

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

from lockd.gateway import console
from lockd.gateway.calls import HttpContext
from lockd.gateway.compat import ensembl, go, terraform


def routes(context: HttpContext) -> list[BaseRoute]:
    return [root(ensembl.info), *go.routes(context), *ensembl.routes(context), *terraform.routes(context)]


def root(info: Callable[[], Response]) -> BaseRoute:
    """Returns the route for `/`.

    It redirects browsers to the console, and sends other clients the response of `info`.
    """

    async def endpoint(request: Request) -> Response:
        is_browser = "text/html" in request.headers.get("accept", "")
        response = await console.landing(request) if is_browser else info()
        response.headers["vary"] = "Accept"
        return response

    return Route("/", endpoint)
