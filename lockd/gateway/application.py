"""The ASGI application of a node: what answers which path."""

from collections.abc import Iterable

from lockd.gateway import console, description, lockd_v1, monitoring, older
from lockd.gateway.calls import Edge
from lockd.gateway.guard import Guard
from lockd.gateway.routes import ROUTES
from lockd.gateway.site import calls, site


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
