"""Defines access tokens, and calls a workflow service with them."""

import hashlib
from typing import Any

import httpx

from lockd.config import DeclaredToken, RoleName
from tests.workflows.serving.service import Service


def secret(name: str) -> str:
    return f"{name:x<40}"


def token(name: str, role: RoleName, *prefixes: str) -> DeclaredToken:
    digest = hashlib.sha256(secret(name).encode()).digest()
    return DeclaredToken(name=name, role=role, prefixes=prefixes, sha256=digest)


async def call(service: Service, verb: str, path: str, name: str = "", **more: Any) -> httpx.Response:
    headers = {"authorization": f"Bearer {secret(name)}"} if name else {}
    return await service.http.request(verb, path, headers=headers, **more)
