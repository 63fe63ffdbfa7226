"""Describes the latest failure of a scheduled job, with the output that the cluster has kept of it."""

from typing import TYPE_CHECKING, NamedTuple

import click

from lockd.cli.output.terminal import print_wrapped
from lockd.escape import escaped
from lockd.run.descriptions import describe_attempt

if TYPE_CHECKING:
    from lockd_client import KeptOutput, LockdClient, PeriodicJob, RunRecord

_NOT_KEPT = "Under `lockd cron`, the option --keep-output keeps the end of a failure's output for this command."
_DENIED = "If the cluster has kept the end of it, reading that requires a token that may take this lock."
_TOO_OLD = "The cluster cannot keep output until its upgrade to machine version 15 is finished."


class Evidence(NamedTuple):
    """Contains what the cluster knows of a job's latest failure."""

    run: RunRecord | None = None
    output: KeptOutput | None = None
    why_no_output: str = _NOT_KEPT
    is_over: bool = False
    """Whether the job has succeeded since."""


def read_evidence(client: LockdClient, job: PeriodicJob) -> Evidence:
    from lockd_client import CallFailed, PermissionDenied

    last = job.last_attempt
    run = job.last_failure or (last if last.state in ("failed", "cancelled") else None)
    if run is None and not last.running:  # A failed attempt may hold the lock until its lease expires.
        return Evidence()
    evidence = Evidence(run, is_over=not job.failed)
    try:
        output = client.kept_output(job.name)
    except PermissionDenied:
        return evidence._replace(why_no_output=_DENIED)
    except CallFailed as error:
        if error.reason not in ("OLDER_NODES", "UNIMPLEMENTED"):
            raise
        return evidence._replace(why_no_output=_TOO_OLD)
    if output and not (run and (run.key, run.attempts) == (output.key, output.attempt)):
        return Evidence(output=output)
    return evidence._replace(output=output)


def print_evidence(evidence: Evidence) -> None:
    """Prints a failure and its output, which is neither wrapped nor able to control the terminal."""
    run, output = evidence.run, evidence.output
    if run:
        heading = "It has succeeded since its latest failure:" if evidence.is_over else "Its latest failure:"
        print_wrapped("", heading, f"  {escaped(run.key)}: {describe_attempt(run)}")
    elif output:
        attempt = f"attempt {output.attempt}, whose lock is still held"
        print_wrapped("", "Its latest failure:", f"  {escaped(output.key)}: {attempt}")
    if output and output.text.strip():
        print_wrapped(f"The end of its output, from the host {escaped(output.host)}:")
        lines = output.text.replace("\r\n", "\n").rstrip("\n").split("\n")
        click.echo("\n".join(f"  {escaped(line, keep='\\\t')}" for line in lines))
    elif output:
        print_wrapped(f"It printed nothing on the host {escaped(output.host)}.")
    elif run:
        print_wrapped(f"Its output is on the host of {escaped(run.owner) or 'that attempt'}. {evidence.why_no_output}")
