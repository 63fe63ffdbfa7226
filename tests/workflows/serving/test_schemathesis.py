"""Fuzzes both services with valid and invalid requests that are generated from their OpenAPI documents."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from lockd.workflows.event import Events
from lockd.workflows.serving.main import event_service
from lockd.workflows.settings import LockdSettings
from tests.gateway.openapi import run_schemathesis
from tests.support.node import running
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.serving.service import serving

pytestmark = pytest.mark.long("fuzzes")


async def fuzz(folder: Path, **options: Any) -> None:
    async with running() as node:  # It answers GET /v1/diagnosis.
        lockd = LockdSettings(endpoints=(f"127.0.0.1:{node.port}",))
        async with serving(folder, lockd=lockd, **options) as service:
            await run_schemathesis(str(service.http.base_url))


def test_handover_responses_conform_to_the_openapi_schema(tmp_path: Path) -> None:
    asyncio.run(fuzz(tmp_path))


def test_event_responses_conform_to_the_openapi_schema(tmp_path: Path, events: Events) -> None:  # noqa: F811
    asyncio.run(fuzz(tmp_path, kind="event", make=event_service(events)))
