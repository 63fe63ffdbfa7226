"""Implements the REST APIs of other lock services, so that their existing clients work with lockd."""

from collections.abc import Callable

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

from lockd.gateway import console
from lockd.gateway.calls import Edge
from lockd.gateway.compat import ensembl, go, terraform


def routes(edge: Edge) -> list[BaseRoute]:
    return [root(ensembl.info), *go.routes(edge), *ensembl.routes(edge), *terraform.routes(edge)]


def root(info: Callable[[], Response]) -> BaseRoute:
    """Returns the route for `/`. It redirects browsers to the console, and sends other clients the response of `info`."""

    async def answer(request: Request) -> Response:
        is_browser = "text/html" in request.headers.get("accept", "")
        found = await console.landing(request) if is_browser else info()
        found.headers["vary"] = "Accept"
        return found

    return Route("/", answer)
