"""Sends a node valid and invalid requests generated from its OpenAPI document, as configured in schemathesis.toml."""

import pytest

from tests.gateway.openapi import run_schemathesis
from tests.gateway.web import serving

pytestmark = pytest.mark.long("fuzzes")


async def test_node_responses_conform_to_the_openapi_schema() -> None:
    async with serving() as (http, _):
        await run_schemathesis(str(http.base_url))
