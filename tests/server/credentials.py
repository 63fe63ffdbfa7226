"""Defines access tokens for each role, and makes calls with them."""

import hashlib
from typing import Any

import grpc

from lockd.config import Auth, DeclaredToken
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.support.node import Node, Refusal

ADMIN, CI, READER = "a" * 40, "c" * 40, "r" * 40


def hashed(secret: str) -> bytes:
    return hashlib.sha256(secret.encode()).digest()


AUTH = Auth(
    tokens=(
        DeclaredToken(name="ops", role="admin", sha256=hashed(ADMIN)),
        DeclaredToken(name="ci", role="lock", prefixes=("ci/",), sha256=hashed(CI)),
        DeclaredToken(name="dashboard", role="read", sha256=hashed(READER)),
    )
)


def bearer(secret: str) -> tuple[tuple[str, str], ...]:
    return (("authorization", f"Bearer {secret}"),)


async def ask(node: Node, secret: str, method: str, **fields: Any) -> Any:
    """Makes a call with an access token and returns the response. Raises Refusal if the call fails."""
    access = lockd_pb2_grpc.AccessServiceStub(node.channel)
    stub = next(each for each in (node.locks, access, node.cluster) if hasattr(each, method))
    try:
        return await getattr(stub, method)(getattr(pb, f"{method}Request")(**fields), metadata=bearer(secret))
    except grpc.aio.AioRpcError as error:
        raise Refusal(error) from error


async def create(node: Node, secret: str, **fields: Any) -> int:
    asked = {"name": "new", "role": pb.LOCK, "secret_sha256": hashed(secret), **fields}
    id: int = (await ask(node, ADMIN, "CreateToken", **asked)).token_id
    return id
