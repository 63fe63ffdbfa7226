"""Tests that the handover service still sends the phrases that Ensembl's own client looks for in its messages.

The phrases are literals, as they are in that client. Do not import them from lockd, and never change them here.
"""

from contextlib import closing

import pytest

from tests.workflows.handover import samples, stepwise
from tests.workflows.handover.engine import Service
from tests.workflows.serving.service import serving

pytestmark = pytest.mark.slow


def summary_of(message: str) -> str:
    """Returns the state that Ensembl's `handover_summary_email()` reads from a handover's latest message."""
    if "failed" in message or "problems" in message:
        return "failed"
    return "success" if "successful" in message else "in progress"


@pytest.fixture
def progress_messages(tmp_path, lockd_client):
    """Leaves a handover in each state in the job database, and returns the earlier messages of the successful one."""
    service = Service(tmp_path, lockd_client)
    with closing(service.jobs.database):
        for name in ("good", "bad", "cancelled", "queued"):
            service.submit(samples.sqlite(tmp_path / "build" / f"{name}_genome_core_100_1.db"), name)
        stepwise.work(service, "good")
        stepwise.work(service, "bad", "copy", stepwise.fail)
        service.jobs.cancel("handover", "cancelled")
        assert service.workers.stop()
        return service.messages("good")[:-1]


async def test_latest_message_of_a_handover_tells_its_state(tmp_path, progress_messages):
    async with serving(tmp_path) as service:
        listed = (await service.http.get("/handovers")).json()
    summaries = {each["handover_token"]: summary_of(each["current_message"]) for each in listed}
    assert summaries == {"good": "success", "bad": "failed", "cancelled": "failed", "queued": "in progress"}
    assert {summary_of(message) for message in progress_messages} == {"in progress"}
