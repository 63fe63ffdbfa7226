"""Checks OpenAPI documents, and sends requests that are generated from them."""

import asyncio
import os
import sys
from collections.abc import Iterator
from typing import Any

from tests.support.cluster import ROOT


def references(part: Any) -> Iterator[str]:
    if isinstance(part, dict):
        if isinstance(part.get("$ref"), str):
            yield part["$ref"]
        part = list(part.values())
    if isinstance(part, list):
        for each in part:
            yield from references(each)


SEED = "1"
PHASES = "coverage,fuzzing"
"""The coverage phase tries the boundary values of each field. Request sequences are left to longer manual runs."""
EXAMPLES = "2"
"""The fuzzing phase generates this many requests for each operation."""


async def run_schemathesis(url: str) -> None:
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
