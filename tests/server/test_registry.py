"""Tests the registry over gRPC, and looking up a hold by its fencing token alone."""

from typing import Any

import grpc
import pytest

from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from tests.server.credentials import ADMIN, AUTH, CI, READER, bearer
from tests.support.node import Node, Refusal, running


async def ask(node: Node, method: str, secret: str = "", **fields: Any) -> Any:
    """Makes a call and returns the response. Raises Refusal if the call fails."""
    registry = lockd_pb2_grpc.RegistryServiceStub(node.channel)
    stub = node.locks if hasattr(node.locks, method) else registry
    request = getattr(pb, f"{method}Request")(**fields)
    try:
        return await getattr(stub, method)(request, metadata=bearer(secret) if secret else ())
    except grpc.aio.AioRpcError as error:
        raise Refusal(error) from error


async def register(node: Node, kind: Any, name: str, secret: str = "") -> int:
    id: int = (await ask(node, "Register", secret, kind=kind, name=name)).id
    return id


async def listed(node: Node, kind: Any, secret: str = "", **fields: Any) -> list[tuple[int, str]]:
    answer = await ask(node, "ListRegistered", secret, kind=kind, **fields)
    return [(entry.id, entry.name) for entry in answer.entries]


async def test_registry_returns_the_same_id_for_a_client_name_until_the_name_is_unregistered():
    async with running() as node:
        id = await register(node, pb.CLIENT, "ann")
        assert await register(node, pb.RESOURCE, "ann") != id
        assert await register(node, pb.CLIENT, "ann") == id
        assert await listed(node, pb.CLIENT, name="ann") == await listed(node, pb.CLIENT, id=id) == [(id, "ann")]
        removal = await ask(node, "Unregister", kind=pb.CLIENT, id=id)
        assert (removal.removed, removal.in_use) == (True, False)
        removal = await ask(node, "Unregister", kind=pb.CLIENT, id=id)
        assert (removal.removed, removal.in_use) == (False, False)
        assert await listed(node, pb.CLIENT) == []
        assert await register(node, pb.CLIENT, "ann") > id


async def test_client_or_resource_in_use_cannot_be_unregistered():
    async with running() as node:
        client, resource = await register(node, pb.CLIENT, "ann"), await register(node, pb.RESOURCE, "jobs")
        token = (await node.lock("jobs", owner="ann")).token
        for kind, id in ((pb.CLIENT, client), (pb.RESOURCE, resource)):
            removal = await ask(node, "Unregister", kind=kind, id=id)
            assert (removal.removed, removal.in_use) == (False, True)
        await node.unlock(token=token)
        for kind, id in ((pb.CLIENT, client), (pb.RESOURCE, resource)):
            assert (await ask(node, "Unregister", kind=kind, id=id)).removed


async def test_listing_of_the_resource_name_registry_is_paginated_in_registration_order():
    async with running() as node:
        ids = [await register(node, pb.RESOURCE, name) for name in "cab"]
        first = await ask(node, "ListRegistered", kind=pb.RESOURCE, limit=2)
        assert ([entry.name for entry in first.entries], first.next) == (["c", "a"], ids[1])
        last = await ask(node, "ListRegistered", kind=pb.RESOURCE, limit=2, after=first.next)
        assert ([entry.name for entry in last.entries], last.next) == (["b"], 0)


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("method", "fields", "said"),
    [
        ("Register", {"name": "a"}, r"kind is 0; it must be 1 \(CLIENT\) or 2 \(RESOURCE\)"),
        ("Register", {"kind": 3, "name": "a"}, "kind is 3"),
        ("Register", {"kind": pb.CLIENT}, "name is empty"),
        ("Unregister", {"id": 1}, "kind is 0"),
        ("Unregister", {"kind": pb.CLIENT}, "id is missing"),
        ("ListRegistered", {}, "kind is 0"),
        ("ListRegistered", {"kind": pb.CLIENT, "limit": 1001}, "limit is 1001"),
        ("List", {"token": 2**53}, "token is 9007199254740992"),
    ],
)
async def test_registry_error_names_the_invalid_field(method, fields, said):
    async with running() as node:
        with pytest.raises(Refusal, match=f"INVALID_ARGUMENT: {said}"):
            await ask(node, method, **fields)


async def test_full_client_and_resource_registry_refuses_new_names_but_accepts_existing_ones():
    async with running(registered_max=1) as node:
        id = await register(node, pb.CLIENT, "ann")
        with pytest.raises(Refusal, match="LIMIT_REACHED: registered_max: 1 of 1"):
            await register(node, pb.RESOURCE, "jobs")
        assert await register(node, pb.CLIENT, "ann") == id
        assert (await ask(node, "Unregister", kind=pb.CLIENT, id=id)).removed
        assert await register(node, pb.RESOURCE, "jobs") > id


async def test_client_and_resource_registry_enforces_the_callers_role_and_allowed_name_prefixes():
    async def denied(node: Node, method: str, secret: str, **fields: Any) -> bool:
        with pytest.raises(Refusal) as refusal:
            await ask(node, method, secret, **fields)
        return refusal.value.reason == "PERMISSION_DENIED"

    async with running(auth=AUTH) as node:
        inside, outside = await register(node, pb.RESOURCE, "ci/a", CI), await register(node, pb.RESOURCE, "b", ADMIN)
        client = await register(node, pb.CLIENT, "ann", CI)
        assert await denied(node, "Register", CI, kind=pb.RESOURCE, name="db/a")
        assert not (await ask(node, "Unregister", CI, kind=pb.RESOURCE, id=outside)).removed
        for kind, id in ((pb.CLIENT, client), (pb.RESOURCE, inside)):
            assert await denied(node, "Unregister", READER, kind=kind, id=id)
        assert await denied(node, "Register", READER, kind=pb.CLIENT, name="ann")
        assert await listed(node, pb.CLIENT, READER) == [(client, "ann")]
        assert await listed(node, pb.RESOURCE, READER) == [(inside, "ci/a"), (outside, "b")]
        assert await listed(node, pb.RESOURCE, CI) == [(inside, "ci/a")]
        assert (await ask(node, "Unregister", CI, kind=pb.RESOURCE, id=inside)).removed


@pytest.mark.parametrize("consistency", [pb.LINEARIZABLE, pb.STALE])
async def test_listing_by_fencing_token_returns_only_locks_within_the_callers_prefixes(consistency):
    async with running(auth=AUTH) as node:

        async def names(secret: str, token: int, **fields: Any) -> list[str]:
            answer = await ask(node, "List", secret, token=token, limit=1, consistency=consistency, **fields)
            assert answer.next == ""
            return [holder.name for holder in answer.holders]

        await ask(node, "Lock", ADMIN, name="ci/c")
        token = (await ask(node, "Lock", ADMIN, wants=[pb.Want(name="db/b"), pb.Want(name="ci/a")])).token
        assert await names(READER, token) == ["ci/a", "db/b"]
        assert await names(CI, token) == await names(CI, token, prefix="ci/") == ["ci/a"]
        assert await names(READER, token + 1) == []
        with pytest.raises(Refusal, match="PERMISSION_DENIED: 'db/' is outside"):
            await names(CI, token, prefix="db/")
