"""A pytest plugin that chooses the slow and external tests that every change must pass.

`.ci/run` loads it with `-p tests.support.gate`, and `.ci/run --all` runs all tests without it. The gate has every slow
test that FULL_RUN_ONLY does not list or that PROMISES does, and the external tests that EXTERNAL lists. All three
contain patterns for the beginning of a test's ID below tests/, in which `*` stands for any text.
"""

from collections import Counter
from fnmatch import fnmatchcase
from typing import Any

import pytest

from tests.compatibility.released import NEWEST

FULL_RUN_ONLY = (
    "bench/",
    "client/adapters/",
    "client/frameworks/",
    "compatibility/test_programs.py",
    "examples/",  # The gate runs `make demo` itself.
    "scripts/",
    "server/test_budget.py",
    "suites/",  # The gate runs the simulations in a process of their own.
    "testing/",
    "workflows/",
    "*/test_schemathesis.py",
)

PROMISES = (
    "workflows/*/test_outcomes.py",
    "workflows/*/test_promises.py",
    "workflows/databases/test_copy_verification.py",
    "workflows/databases/test_datachecks.py",
    "workflows/databases/test_metadata.py",
    "workflows/event/test_ehive.py",
    "workflows/event/test_follow_ups.py::*refused",
    "workflows/event/test_follow_ups.py::*outage",
    "workflows/event/test_new_pipeline.py",
    "workflows/event/test_order.py::*older",
    "workflows/event/test_order.py::*passed_over",
    "workflows/event/test_order.py::*run_in_order",
    "workflows/event/test_remaining_jobs.py::*cancelled_just",
    "workflows/event/test_remaining_jobs.py::*funnel",
    "workflows/event/test_remaining_jobs.py::*run_in_order",
    "workflows/event/test_remaining_jobs.py::*time_limit",
    "workflows/event/test_tracking.py",
    "workflows/event/test_workflow.py::*_ehive_job",
    "workflows/event/test_workflow.py::*secrets",
    "workflows/handover/test_access.py::*superseded",
    "workflows/handover/test_access.py::test_handover",
    "workflows/handover/test_copy_step.py",
    "workflows/handover/test_datacheck_step.py",
    "workflows/handover/test_identity.py::*superseded",
    "workflows/handover/test_identity.py::*stays_locked",
    "workflows/handover/test_order.py::test_late_dispatch",
    "workflows/handover/test_order.py::test_assembly_that_is_overtaken",
    "workflows/handover/test_order.py::test_retry",
    "workflows/handover/test_remote_outcomes.py",
    "workflows/handover/test_required_checks.py::*does_not_copy",
    "workflows/handover/test_required_checks.py::*present_datachecks",
    "workflows/handover/test_resuming.py",
    "workflows/handover/test_trying_again.py::*sends_nothing_again",
    "workflows/handover/test_verify_legacy.py::*damaged",
    "workflows/handover/test_workflow.py::*lock",
    "workflows/handover/test_workflow.py::*never_loaded",
    "workflows/handover/test_workflow.py::*resumed",
    "workflows/jobs/test_crashes.py",
    "workflows/jobs/test_locks.py::*closes_its_own",
    "workflows/jobs/test_pool.py::*job_step",
    "workflows/jobs/test_pool.py::*its_lock",
    "workflows/jobs/test_retry_and_cancel.py",
    "workflows/serving/test_handover_control.py::*dry_run",
    "workflows/test_output.py",
    "workflows/test_subprocesses.py",
)
"""These slow tests protect users' databases, the order of their jobs, and what counts as a success."""

EXTERNAL = (
    "cli/run/",
    "cli/test_certs.py",
    "cli/test_start_up_signals.py",
    f"compatibility/*{NEWEST}",
    "compatibility/test_downgrade.py",
    "compatibility/test_pickles.py",
    "compatibility/test_workflows.py",  # This includes a handover on MariaDB.
    "conventions/",
    "cron/",
    "docs/test_links.py",
    "gateway/console/test_jobs.py",
    "integration/",
    "packaging/test_debian.py",
    "workflows/databases/test_busy_triggers.py",
    "workflows/databases/test_datachecks.py::*query_that_fails",
    "workflows/databases/test_interrupted_swap.py",
    "workflows/databases/test_mysql_swap.py::*copied_and_restored",
    "workflows/databases/test_mysql_swap.py::*older_lockd_release",
    "workflows/databases/test_swap.py",
    "workflows/handover/test_duplicate_copies.py",
    "workflows/handover/test_ensembl.py::*calls_each",
    "workflows/handover/test_ensembl.py::*datacheck",
    "workflows/handover/test_ensembl.py::*metadata_load",
    "workflows/handover/test_ensembl.py::*omits_table_rows",
    "workflows/handover/test_ensembl.py::*three_incomplete",
    "workflows/handover/test_unreadable_objects.py::*only_if_it_is_told_to",
)
"""`.ci/run` installs only the programs that these need. They are in the gate even if FULL_RUN_ONLY lists their file."""

_left_out: dict[str, int] = {}


def matches(nodeid: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(nodeid, f"tests/{pattern}*") for pattern in patterns)


def is_in_gate(nodeid: str, *, is_external: bool) -> bool:
    if matches(nodeid, EXTERNAL):
        return True
    return not is_external and (matches(nodeid, PROMISES) or not matches(nodeid, FULL_RUN_ONLY))


@pytest.hookimpl(trylast=True)  # after -m has selected
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    kept = []
    dropped = []
    for item in items:
        if is_in_gate(item.nodeid, is_external=item.get_closest_marker("external") is not None):
            kept.append(item)
        else:
            dropped.append(item)
    items[:] = kept
    config.hook.pytest_deselected(items=dropped)
    _left_out.update(Counter(str(item.path.parent.relative_to(config.rootpath)) for item in dropped))
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = _left_out


def pytest_testnodedown(node: Any) -> None:
    """Takes the counts from a worker of pytest-xdist, whose main process collects no tests. A crashed one has none."""
    _left_out.update(getattr(node, "workeroutput", {}).get("left_out", {}))


def pytest_terminal_summary(terminalreporter: "pytest.TerminalReporter") -> None:
    terminalreporter.section(f"{sum(_left_out.values())} tests are left to .ci/run --all", sep="-")
    for folder, count in sorted(_left_out.items()):
        terminalreporter.write_line(f"{count:5} {folder}")
