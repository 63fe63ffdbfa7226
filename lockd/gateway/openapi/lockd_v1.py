"""Defines the title, introduction and routes of the OpenAPI document for lockd.v1."""

from lockd.gateway.compat import openapi
from lockd.gateway.openapi.document import Api, Older
from lockd.gateway.routes import ROUTES
from lockd_client.proto import lockd_pb2 as pb

_INTRODUCTION = """\
Locks over HTTP. Any node takes any call, and the rules are those of gRPC.

- Expected answers, such as that somebody else holds a lock, have the status 200 and an `outcome`. Errors have a
  `reason`.
- Times are in milliseconds. Numbers of 64 bits are text in answers; in requests they may be either.
- Where the cluster asks for tokens, send one: `Authorization: Bearer TOKEN`.
"""

API = Api(
    title="lockd",
    introduction=_INTRODUCTION,
    protocol=pb.DESCRIPTOR,
    routes=ROUTES,
    older=Older(tags=openapi.TAGS, paths=openapi.paths(), schemas=openapi.SCHEMAS),
)
