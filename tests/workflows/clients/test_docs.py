"""Runs the examples in docs/workflows/ensembl.md against real services."""

import doctest
import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from lockd.workflows.event import Events
from lockd.workflows.serving.main import event_service
from tests.support.examples import DOCS
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.handover import samples
from tests.workflows.serving.service import started

PAGE = DOCS / "workflows/ensembl.md"


@pytest.mark.timeout(300)
@pytest.mark.slow
def test_workflow_client_examples_print_the_documented_output(tmp_path: Path, events: Events) -> None:  # noqa: F811
    handovers = tmp_path / "handovers"
    handovers.mkdir()
    samples.sqlite(tmp_path / "homo_sapiens_core_100_38.db")
    with ExitStack() as running:
        of_handovers = running.enter_context(started(handovers))
        of_events = running.enter_context(started(tmp_path, kind="event", make=event_service(events)))
        here = {
            "http://localhost:2181": f"http://127.0.0.1:{of_handovers.server.http_port}",
            "http://localhost:2191": f"http://127.0.0.1:{of_events.server.http_port}",
            "/data/": f"{tmp_path}/",
        }
        sessions = re.findall(r"^```\n(>>> .*?)^```$", PAGE.read_text(), re.DOTALL | re.MULTILINE)
        assert len(sessions) == 2
        for text in sessions:
            for there, instead in here.items():
                text = text.replace(there, instead)
            test = doctest.DocTestParser().get_doctest(text, {}, PAGE.name, str(PAGE), 0)
            said: list[str] = []
            assert doctest.DocTestRunner(verbose=False).run(test, out=said.append).failed == 0, "".join(said)
