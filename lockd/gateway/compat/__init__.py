"""Implements the REST APIs of other lock services, so that their existing clients work with lockd."""

from starlette.routing import BaseRoute

from lockd.gateway.compat import ensembl, go, terraform
from lockd.serving.http.calls import HttpContext


def routes(context: HttpContext) -> list[BaseRoute]:
    return [*go.routes(context), *ensembl.routes(context), *terraform.routes(context)]
