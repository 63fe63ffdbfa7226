"""Defines the title, introduction and routes of the OpenAPI document for lockd.v1."""

from lockd.gateway.compat import openapi
from lockd.gateway.openapi.document import Api, CompatApis
from lockd.gateway.routes import ROUTES
from lockd_client.proto import lockd_pb2 as pb

_INTRODUCTION = """\
The HTTP API of lockd. Any node accepts any call, and each call behaves as it does over gRPC.

- Expected results, such as a lock that is held by someone else, have status 200 and an `outcome`. Errors have a
  `reason`.
- Times are in milliseconds. 64-bit integers are strings in responses, and may be strings or numbers in requests.
- If the cluster requires access tokens, send one in the header `Authorization: Bearer TOKEN`.
"""

API = Api(
    title="lockd",
    introduction=_INTRODUCTION,
    protocol=pb.DESCRIPTOR,
    routes=ROUTES,
    compat=CompatApis(tags=openapi.TAGS, paths=openapi.paths(), schemas=openapi.SCHEMAS),
)
