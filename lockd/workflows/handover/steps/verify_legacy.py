"""Verifies the copies of a handover that lockd 0.4 or earlier left unfinished after loading its metadata.

Only such stored jobs need this. Their memory has a finished copy without the hash of its content, because those
versions did not verify a copy. The target's former content is gone by then, and another handover may have used the
target since, so the copy is compared with the source where it is instead of being made again.
"""

from lockd.workflows.databases import Address
from lockd.workflows.databases.fingerprint import digest, listed
from lockd.workflows.databases.fingerprinting import of_rows
from lockd.workflows.databases.heartbeat import Activity
from lockd.workflows.handover.locking import lock_databases
from lockd.workflows.handover.memory import HandoverMemory
from lockd.workflows.handover.settings import Settings
from lockd.workflows.handover.source_state import fingerprint_in, take_fingerprint
from lockd.workflows.handover.spec import Plan
from lockd.workflows.handover.steps.datachecks import check_content
from lockd.workflows.memory import Phase
from lockd.workflows.steps import Failed, Run


def verify_earlier_copies(settings: Settings, run: Run, *, has_dispatched: bool) -> None:
    """Repeats the datachecks and compares the rows of each unverified copy with the source. Raises Failed, TryAgain.

    This does nothing for a handover whose copies were verified when they were made.
    """
    plan = Plan.of(settings, run.spec)
    memory = HandoverMemory(run)
    copies = [(memory.copy, plan.target)]
    # Without the record of a dispatch, dispatch_targets was set only after that step.
    if has_dispatched and plan.dispatch and memory.dispatch.phase is not Phase.NOT_BEGUN:
        copies.append((memory.dispatch, plan.dispatch))
    for copy, target in copies:
        if copy.is_verified:
            continue
        try:
            check_content(settings, run, plan, of_rows)
            lock_databases(run, shared=[target])
            _compare_rows(settings, run, target)
        except Failed as error:
            raise Failed(
                f"an earlier version of lockd copied {plan.source} to {target} without verifying the copy, and it "
                f"cannot be verified now: {error}. Submit the database again, which also sends the remaining events"
            ) from None
        run.report(
            f"An earlier version of lockd made the copy in {target}. Its rows match the source, but its definitions, "
            "views, routines, triggers and events were not compared. Submit the database again to verify those too",
            "WARN",
        )
        copy.content = digest(memory.checked)
        run.unlock(target.resource, plan.source.resource)


def _compare_rows(settings: Settings, run: Run, target: Address) -> None:
    checked = HandoverMemory(run).checked
    assert checked is not None
    expected = fingerprint_in(checked).tables
    found = take_fingerprint(settings, run, target, Activity.VERIFICATION, of_rows).tables
    if different := [name for name in sorted({*expected, *found}) if expected.get(name) != found.get(name)]:
        raise Failed(f"these tables differ from the source as it is now: {listed(different)}")
