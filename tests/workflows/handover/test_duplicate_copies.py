"""Tests that a handover never has two jobs of Ensembl's copy service write to the same database."""

import pytest

from lockd.workflows.handover import check
from lockd.workflows.handover.ensembl_services import LIST_ERRORS_MAX
from lockd.workflows.steps import TryAgain
from tests.workflows.handover import samples
from tests.workflows.handover.ensembl import Ensembl, serving
from tests.workflows.handover.small_run import SmallRun


def test_copy_is_not_requested_again_while_its_first_request_may_be_running(site, mariadb, new_name):
    source = samples.make(mariadb.with_name(new_name()), genes=3)
    target = mariadb.with_name(new_name())
    given = {"src_uri": source.uri, "tgt_uri": target.uri, "contact": "ada@example.org", "comment": "new"}
    with serving(Ensembl("job_id"), "/api/dbcopy/requestjob") as copies:
        copies.errors = [(0, "")]
        copies.list_status = 500
        copies.states = [{"overall_status": "Complete"}]
        site.values["copy_uri"] = f"{copies.url}/api/dbcopy/requestjob"
        run = SmallRun(site.client, check(site.settings, given).spec)
        for _ in range(2 + LIST_ERRORS_MAX):
            with pytest.raises(TryAgain):
                site.work(run)
            run.die()
    assert len(copies.posted) == 1
