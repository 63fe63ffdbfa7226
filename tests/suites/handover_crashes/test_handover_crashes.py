"""A small part of `make suite NAME=handover-crashes`."""

from pathlib import Path

import pytest

from tests.suites.handover_crashes.run import Trial
from tests.suites.handover_crashes.world import made
from tests.workflows.rabbitmq import MISSING, is_installed


@pytest.mark.needs("RabbitMQ")
@pytest.mark.skipif(not is_installed(), reason=MISSING)
def test_handovers_finish_exactly_once_despite_killed_processes(tmp_path: Path) -> None:
    with made(tmp_path) as world:
        trial = Trial(world, seed=1)
        trial.run(5)
        trial.check()
    assert trial.looks
