"""Counts how often a job's process has died under it, so that a job that kills every worker is given up.

A worker that stops in an orderly way queues its jobs again. A job that is taken up in any other state was interrupted.
"""

import hashlib
import json
import random

from lockd.workflows.jobs.context import JobRun
from lockd.workflows.jobs.values import Job, State
from lockd.workflows.memory import JobMemory, progress_in
from lockd.workflows.steps import Failed

CRASHES_MAX = 20
STAGGER_FROM = 5  # crashes after which a job waits for a random time before it resumes
STAGGER_MAX_S = 10.0


def check_crashes(run: JobRun, job: Job, *, is_rollback: bool) -> None:
    """Counts a crash if the job's last worker died while running it. Any progress resets the count.

    Raises Failed after CRASHES_MAX crashes, or Stopped if the run is halted.
    """
    progress = json.dumps([job.done, job.progress_complete, progress_in(job.memory), is_rollback], sort_keys=True)
    position = hashlib.sha256(progress.encode()).hexdigest()[:16]
    known = JobMemory(run).crashes or {}
    count = known["count"] if known.get("position") == position else 0
    if job.state in (State.RUNNING, State.CANCELLED):  # A job that was only waiting has not caused the crash.
        count += 1
        JobMemory(run).crashes = {"position": position, "count": count}
    if count >= CRASHES_MAX:
        where = "its rollback" if is_rollback else f"the step {job.step}"
        raise Failed(
            f"its worker process died {count} times in {where} without making progress; "
            "look for the cause, such as a lack of memory, in the logs of that machine"
        )
    if count >= STAGGER_FROM and not is_rollback:
        # All jobs of a process die together. If they resume at different times, the guilty one reaches the limit first.
        run.write({"state": State.RETRYING, "waits_for": []})
        run.wait(random.uniform(0, STAGGER_MAX_S))
