"""The ASGI application of a node: what answers which path."""

from collections.abc import Iterable

from . import console, description, lockd_v1, monitoring, older
from .calls import Edge
from .guard import Guard
from .routes import ROUTES
from .site import calls, site


def application(edge: Edge, hosts: Iterable[str], origins: Iterable[str], *, asks_for_tokens: bool) -> Guard:
    """hosts, origins, asks_for_tokens: as Guard's."""
    routes = [
        *calls(ROUTES, edge),
        *console.routes(console.LOCKD),
        *older.routes(edge),
        *description.routes(lockd_v1.API),
        *monitoring.routes(edge),
    ]
    return site(routes, hosts, origins, asks_for_tokens=asks_for_tokens, origins_in="http_origins in cluster.yml")
