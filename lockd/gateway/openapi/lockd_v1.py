"""What HTTP says of lockd.v1."""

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
    also={
        "Lock": (409, 410),
        "Unlock": (409,),
        "Cancel": (409,),
        "Renew": (409,),
        "OpenSession": (409,),
        "KeepAlive": (410,),
        "CloseSession": (410,),
        "CreateToken": (409,),
        "SetQuota": (409,),
        "RemoveQuota": (409,),
        "Watch": (410,),
        "Transfer": (409,),
    },
    examples={
        "Lock": {"name": "nightly-report", "ttlMs": 60_000, "owner": "me", "reason": "tried in a browser"},
        "Unlock": {"token": "17"},
        "Cancel": {"request": {"id": "bXktZmlyc3QtcmVxdWVzdA==", "notAfterMs": "240000"}},
        "Renew": {"token": "17", "ttlMs": 60_000},
        "OpenSession": {"ttlMs": 60_000, "owner": "me"},
        "KeepAlive": {},
        "Transfer": {"toNode": 2},
        "ChangeMember": {"nodeId": 4, "change": "LET_IN"},
        "Register": {"kind": "CLIENT", "name": "me"},
        "SetQuota": {"prefix": "ci/", "holds": 500, "waiters": 200},
        "CreateToken": {"name": "ci", "role": "LOCK", "prefixes": ["ci/"], "secretSha256": f"{'A' * 43}="},
    },
)
