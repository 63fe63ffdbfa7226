"""Runs `make suite NAME=run-once` with a few callers."""

import pytest

from tests.suites.run_once.run import check_one_build


@pytest.mark.long("runs a share of a long suite")
async def test_concurrent_callers_share_one_build_result_despite_builder_failures_and_a_dead_leader(tmp_path):
    await check_one_build(tmp_path, callers=30)
