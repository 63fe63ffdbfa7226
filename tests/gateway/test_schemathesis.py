"""Sends a node valid and invalid requests generated from its OpenAPI document, as configured in schemathesis.toml."""

import pytest

from tests.gateway.openapi import run_schemathesis
from tests.gateway.web import serving


@pytest.mark.slow
async def test_a_node_answers_as_its_description_says() -> None:
    async with serving() as (http, _):
        await run_schemathesis(str(http.base_url))
