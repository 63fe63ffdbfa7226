"""Checks that docs/reference/roles.md matches the access rules and the behaviour of a real node."""

import asyncio
import re
from typing import Any

import grpc
import pytest

from lockd.config import Auth, DeclaredToken, RoleName
from lockd_client.proto import lockd_pb2 as pb
from lockd_client.proto import lockd_pb2_grpc
from scripts.manual import DOCS
from tests.server.credentials import bearer, hashed
from tests.support.node import Node, running

ROLES: tuple[RoleName, ...] = ("read", "lock", "admin")
BREAK = "Unlock with `force`"

REQUEST = {"id": b"1", "not_after_ms": 2**40}
CALLS: dict[str, dict[str, Any]] = {
    "Lock": {"name": "a/1"},
    "Unlock": {"token": 1},
    BREAK: {"token": 1, "force": True},
    "Cancel": {"request": REQUEST},
    "IsLocked": {"name": "a/1"},
    "Get": {"name": "a/1"},
    "List": {"prefix": "a/"},
    "Renew": {"token": 1, "ttl_ms": 5_000},
    "CheckToken": {"name": "a/1", "token": 1},
    "Convert": {"token": 1, "wants": [{"name": "a/1"}]},
    "TakeOver": {"token": 1, "ttl_ms": 5_000},
    "Ask": {"token": 1},
    "SetSize": {"name": "a/1", "size": 2},
    "ListSizes": {"prefix": "a/"},
    "ListRuns": {"prefix": "a/"},
    "ListPeriodicJobs": {"prefix": "a/"},
    "ForgetRun": {"name": "a/1", "key": "k"},
    "CancelRun": {"name": "a/1", "key": "k", "reason": "r"},
    "PauseJob": {"name": "a/1", "duration_ms": 1, "reason": "r"},
    "ResumeJob": {"name": "a/1"},
    "KeepOutput": {"name": "a/1", "key": "k", "attempt": 1, "host": "web1"},
    "GetOutput": {"name": "a/1"},
    "DeclareJobs": {"jobs": [{"name": "a/1", "schedule": "@daily", "due_unix_ms": 1, "gap_ms": 1}]},
    "ListAwaited": {"prefix": "a/"},
    "Search": {"prefix": "a/"},
    "History": {"prefix": "a/"},
    "Report": {"prefix": "a/"},
    "Timeline": {"prefix": "a/"},
    "Blockers": {"name": "a/1"},
    "Activity": {"prefix": "a/"},
    "OpenSession": {"ttl_ms": 5_000},
    "KeepAlive": {"session_id": 1},
    "CloseSession": {"session_id": 1},
    "ListSessions": {},
    "Watch": {"prefix": "a/"},
    "Status": {},
    "Diagnose": {},
    "Resolve": {"keep_node": 1},
    "Transfer": {"to_node": 1},
    "Backup": {},
    "ShortenGrace": {},
    "ChangeMember": {"node_id": 9, "change": pb.REMOVE},
    "CreateToken": {"name": "new", "role": pb.READ, "secret_sha256": b"h" * 32},
    "ListTokens": {},
    "RevokeToken": {"token_id": 99},
    "SetQuota": {"prefix": "a/", "holds": 5},
    "ListQuotas": {},
    "RemoveQuota": {"prefix": "a/"},
    "Register": {"kind": pb.RESOURCE, "name": "a/1"},
    "Unregister": {"kind": pb.RESOURCE, "id": 1},
    "ListRegistered": {"kind": pb.RESOURCE},
}
"""This gives the fields of a valid request for each call."""

OF_OTHERS = {"Stream"}
"""These RPCs only carry other calls."""


def documented(*, prefixes: bool) -> dict[tuple[str, str], bool]:
    """Returns, for each role and call, whether the page says that it is allowed."""
    rows = dict(
        re.findall(r"^\| `(read|lock|admin)` \| (.*) \|$", (DOCS / "reference/roles.md").read_text(), re.MULTILINE)
    )
    found: dict[tuple[str, str], bool] = {}
    allowed: set[str] = set()
    for role in ROLES:
        within, _, without = rows[role].partition("without prefixes also")
        listed = within if prefixes else within + without
        allowed |= {call for call in CALLS if re.search(rf"\b{re.escape(call)}(?!\w| with)", listed)}
        found |= {(role, call): call in allowed for call in CALLS}
    return found


async def is_allowed(node: Node, secret: str, call: str) -> bool:
    stubs: list[Any] = [node.locks, node.cluster]
    others = (lockd_pb2_grpc.AccessServiceStub, lockd_pb2_grpc.QuotaServiceStub, lockd_pb2_grpc.RegistryServiceStub)
    stubs += [make(node.channel) for make in others]
    method = call.partition(" ")[0]
    ask = next(getattr(stub, method) for stub in stubs if hasattr(stub, method))
    answer = ask(getattr(pb, f"{method}Request")(**CALLS[call]), metadata=bearer(secret))
    try:
        await (answer.read() if method in ("Watch", "Backup") else answer)
    except grpc.aio.AioRpcError as error:
        return error.code() is not grpc.StatusCode.PERMISSION_DENIED
    finally:
        answer.cancel()
    return True


def test_role_table_covers_every_rpc() -> None:
    methods = {method.name for service in pb.DESCRIPTOR.services_by_name.values() for method in service.methods}
    assert methods == {call for call in CALLS if call != BREAK} | OF_OTHERS


@pytest.mark.slow
@pytest.mark.parametrize("prefixes", [(), ("a/",)], ids=["for all names", "with prefixes"])
def test_node_enforces_the_documented_role_table(prefixes: tuple[str, ...]) -> None:
    secrets = {role: role * 10 for role in ROLES}
    tokens = [
        DeclaredToken(name=role, role=role, prefixes=prefixes, sha256=hashed(secret))
        for role, secret in secrets.items()
    ]

    async def scenario() -> dict[tuple[str, str], bool]:
        async with running(auth=Auth(tokens=tuple(tokens))) as node:
            return {(role, call): await is_allowed(node, secrets[role], call) for role in ROLES for call in CALLS}

    assert asyncio.run(scenario()) == documented(prefixes=bool(prefixes))
