"""Runs a small part of `make suite NAME=corrections`."""

import pytest

from tests.suites.corrections.run import Trial, made


@pytest.mark.long("runs a share of a long suite")
@pytest.mark.external
def test_no_job_succeeds_on_mixed_content_or_fails_for_a_harmless_handover(tmp_path):
    with made(tmp_path, "mariadb") as site:
        trial = Trial(site, "mariadb", seed=1)
        trial.run(["new", "rolled back", "identical", "repair", "cancelled before its swap"])
        trial.check()
    assert trial.kept == ["v0", "v1", "v1", "v1"]
