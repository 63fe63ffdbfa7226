"""Fuzzes both services with valid and invalid requests that are generated from their OpenAPI documents."""

import asyncio
from pathlib import Path

import pytest

from lockd.workflows.event import Events
from lockd.workflows.serving.main import event_service
from tests.gateway.test_schemathesis import ask_much
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.serving.service import serving

pytestmark = pytest.mark.slow


def test_the_handover_service_answers_as_its_description_says(tmp_path: Path) -> None:
    async def go() -> None:
        async with serving(tmp_path) as service:
            await ask_much(str(service.http.base_url))

    asyncio.run(go())


def test_the_event_service_answers_as_its_description_says(tmp_path: Path, events: Events) -> None:  # noqa: F811
    async def go() -> None:
        async with serving(tmp_path, kind="event", make=event_service(events)) as service:
            await ask_much(str(service.http.base_url))

    asyncio.run(go())
