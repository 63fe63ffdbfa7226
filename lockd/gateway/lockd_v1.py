"""Defines the title and introduction of the OpenAPI document for lockd.v1."""

from lockd.gateway.compat import openapi
from lockd.serving.http.openapi.document import Api, CompatApis
from lockd.serving.http.routes import Route
from lockd_client.proto import lockd_pb2 as pb

_INTRODUCTION = """\
The HTTP API of lockd. Any node accepts any call, and each call behaves as it does over gRPC.

- Expected results, such as a lock that is held by someone else, have status 200 and an `outcome`. Errors have a
  `reason`.
- Times are in milliseconds. 64-bit integers are strings in responses, and may be strings or numbers in requests.
- If the cluster requires access tokens, send one in the header `Authorization: Bearer TOKEN`.
"""


def api(routes: tuple[Route, ...]) -> Api:
    """Describes the API of a node that has these routes."""
    compat = CompatApis(tags=openapi.TAGS, paths=openapi.paths(), schemas=openapi.SCHEMAS)
    return Api(title="lockd", introduction=_INTRODUCTION, protocol=pb.DESCRIPTOR, routes=routes, compat=compat)
