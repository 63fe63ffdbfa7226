"""Tests the mark of a handover that lockd 0.4 began, which stored no fingerprint of its source."""

import pytest

from lockd.workflows.handover import build_workflow
from tests.workflows.handover.samples import genes

pytestmark = pytest.mark.slow


def test_handover_without_a_fingerprint_completes_after_it_has_asked_for_its_metadata(site):
    run = site.run(site.source(3))
    for step in build_workflow(site.settings).steps:
        if step.name == "metadata":
            run.remember(checked=["12 8192 1700000000", None], copy_content=None, metadata_asked=True)
        step.action(run)
    assert run.messages[-1].startswith("Handover successful")
    assert genes(site.target()) == 3
