"""Provides the requests and access tokens that the tests of lock modes share."""

from typing import Any

from lockd.config import Auth, DeclaredToken
from lockd_client.proto import lockd_pb2 as pb
from tests.server.credentials import hashed
from tests.support.node import StreamClient

TTL_MS = 600_000


async def events(watch: StreamClient, count: int) -> list[pb.Event]:
    found: list[pb.Event] = []
    while len(found) < count:
        found += (await watch.read()).events
    return found


FIRST_USES: list[tuple[str, dict[str, Any]]] = [
    ("Lock", {"name": "b", "mode": pb.SLOTS, "slots": 2}),
    ("Lock", {"wants": [{"name": "b"}, {"name": "c", "mode": pb.SHARED_TREE}]}),
    ("Convert", {"token": 1, "wants": [{"name": "b"}]}),
    ("TakeOver", {"token": 1, "ttl_ms": TTL_MS}),
    ("Ask", {"token": 1}),
    ("SetSize", {"name": "b", "size": 1}),
]

OPS, TEAM, LEAD = "o" * 40, "t" * 40, "l" * 40
AUTH = Auth(
    tokens=(
        DeclaredToken(name="ops", role="admin", sha256=hashed(OPS)),
        DeclaredToken(name="team", role="lock", prefixes=("db/team/",), sha256=hashed(TEAM)),
        DeclaredToken(name="lead", role="admin", prefixes=("db/team/",), sha256=hashed(LEAD)),
    )
)
