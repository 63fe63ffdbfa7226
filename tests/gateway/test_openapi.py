"""Tests the OpenAPI document and the page that displays it."""

import re

import pytest
from starlette.routing import Route

from lockd.gateway import compat
from lockd.gateway.lockd_v1 import api
from lockd.server.api import ROUTES
from lockd.serving.http.openapi.document import document
from tests.gateway.openapi import references
from tests.gateway.web import serving

UNNAMED = {"HEAD", "LOCK", "UNLOCK"}
"""These HTTP methods are served but not documented. OpenAPI cannot describe LOCK and UNLOCK."""


def test_openapi_document_lists_every_route_with_its_http_methods() -> None:
    paths = document(api(ROUTES))["paths"]
    described = {(path, verb.upper()) for path, verbs in paths.items() for verb in verbs}
    routes = [route for route in compat.routes(None) if isinstance(route, Route)]  # type: ignore[arg-type]
    there = {
        (re.sub(r":\w+}", "}", route.path), verb) for route in routes for verb in (route.methods or set()) - UNNAMED
    }
    assert described == there | {(route.template, route.verb) for route in ROUTES}


def test_every_openapi_reference_resolves() -> None:
    whole = document(api(ROUTES))
    for reference in set(references(whole)):
        found = whole
        for part in reference.removeprefix("#/").split("/"):
            found = found[part]
        assert found


def test_openapi_operations_have_summaries_and_fields_have_descriptions() -> None:
    whole = document(api(ROUTES))
    assert all(verb["summary"] for path in whole["paths"].values() for verb in path.values())
    name = whole["components"]["schemas"]["LockRequest"]["properties"]["name"]
    assert name["description"].startswith("1 to 512 bytes")


def test_floating_point_fields_have_the_openapi_type_number() -> None:
    assert document(api(ROUTES))["components"]["schemas"]["ActivityBucket"]["properties"]["held"]["type"] == "number"


@pytest.mark.slow
async def test_apidocs_assets_are_served_by_the_node_itself() -> None:
    async with serving() as (http, _):
        page = await http.get("/apidocs")
        assert "'unsafe" not in page.headers["content-security-policy"]
        needed = re.findall(r'(?:src|href)="([^"]+)"', page.text)
        assert "openapi.json" in needed
        for path in set(needed) - {"data:,"}:
            packed = await http.get(f"/{path}")
            plain = await http.get(f"/{path}", headers={"accept-encoding": "identity"})
            assert (packed.status_code, packed.content) == (200, plain.content)
