"""Sends a node valid and invalid requests generated from its OpenAPI document, as configured in schemathesis.toml."""

import asyncio
import os
import sys

import pytest

from tests.gateway.web import serving
from tests.support.cluster import ROOT

SEED = "1"
PHASES = "coverage,fuzzing"
"""The coverage phase tries the boundary values of each field. Request sequences are left to longer manual runs."""

EXAMPLES = "2"
"""The fuzzing phase generates this many requests for each operation."""


async def ask_much(url: str) -> None:
    """Runs schemathesis against the HTTP server at this address."""
    config = ["--config-file", "tests/gateway/schemathesis.toml"]
    budget = ["--seed", SEED, "--phases", PHASES, "--max-examples", EXAMPLES, "--no-shrink", "--no-color"]
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "schemathesis.cli", *config, "run", *budget, f"{url}/openapi.json"),
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    said, _ = await process.communicate()
    assert process.returncode == 0, said.decode()


@pytest.mark.slow
async def test_a_node_answers_as_its_description_says() -> None:
    async with serving() as (http, _):
        await ask_much(str(http.base_url))
