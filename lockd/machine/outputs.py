"""Keeps the end of what the latest failed attempt of a scheduled job has printed.

The output arrives after the attempt's command has ended, so it cannot delay the result. By then another host may have
begun the next attempt. The failed one may also still hold its lock, until its lease expires. jobs.py drops the output
when another attempt fails.
"""

from msgspec.structs import replace

from lockd.machine.commands import GetOutput, KeepOutput
from lockd.machine.constants import HOST_BYTES_MAX, OUTPUT_BYTES_MAX
from lockd.machine.outcomes import Outcome, OutputFound, OutputKept
from lockd.machine.state import State
from lockd.machine.tables import Job, Output, Run
from lockd.machine.transaction import Transaction


def validate(command: KeepOutput) -> str:
    """Returns the reason why a KeepOutput must not enter the log, or an empty string if it is valid."""
    if len(command.text.encode()) > OUTPUT_BYTES_MAX:
        return f"text: must be at most {OUTPUT_BYTES_MAX} bytes"
    return f"host: must be at most {HOST_BYTES_MAX} bytes" if len(command.host.encode()) > HOST_BYTES_MAX else ""


def keep(txn: Transaction, command: KeepOutput) -> Outcome:
    job = txn.state.jobs.get(command.name)
    run = _attempt(txn.state, job, command) if job else None
    if job is None or run is None or run.identity != command.caller:
        return OutputKept(is_kept=False)
    output = Output(
        key=run.key,
        attempt=run.attempts,
        token=run.token,
        host=command.host,
        text=command.text,
        kept_unix_ms=txn.unix_ms,
    )
    txn.state.put_job(replace(job, output=output))
    return OutputKept(is_kept=True)


def _attempt(state: State, job: Job, command: KeepOutput) -> Run | None:
    """Returns the attempt that a command names, if it is held without a success, or is the job's latest failure."""
    run = state.runs.get((job.name, command.key))
    if run and run.is_periodic and run.is_held and not run.succeeded and run.attempts == command.attempt:
        return run
    run = job.failure
    return run if run and (run.key, run.attempts) == (command.key, command.attempt) else None


def get(state: State, command: GetOutput) -> OutputFound:
    job = state.jobs.get(command.name)
    return OutputFound(job.output if job else None)
