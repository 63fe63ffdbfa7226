"""Implements `lockd event`, which runs the Ensembl event service, submits events to it and manages their jobs."""

import json
import queue
import threading
import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from lockd.cli import exits
from lockd.cli.groups import OrderedGroup
from lockd.cli.options import follow_option, last_option, output_option, yes_option
from lockd.cli.output import terminal
from lockd.cli.output.hints import command_line, note_more
from lockd.cli.output.progress import Progress
from lockd.cli.output.terminal import as_json, print_json, print_stderr
from lockd.cli.output.text import duration, timestamp
from lockd.cli.params import TEXT
from lockd.cli.workflows.client import as_dict, connected, listed, new_request_id, refuse_password
from lockd.cli.workflows.options import listen_options, run, server_options
from lockd.cli.workflows.output import EVENT_STATES_SHOWN_AS, details, event_state, excerpt
from lockd.cli.workflows.services import EVENT, Access, service_options
from lockd.cli.workflows.stubs import EventStub
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client.proto import event_pb2 as pb

SUBMIT_TIMEOUT_S = 60.0
EXACT_MAX = 2**53
FIELD_MIB_MAX = 4
SUGGESTED_MAX = 5
STATES = ("queued", "running", "waiting", "succeeded", "failed", "cancelled")

_HEADINGS = ("PROCESS", "ID", "STATE", "EVENT", "GENOME", "AGE", "MESSAGE")
_FLEXIBLE = ("GENOME", "PROCESS", "MESSAGE", "EVENT")
_LAST_RESORT = ("EVENT", "MESSAGE", "AGE", "GENOME")  # The ID can be a UUID, and other commands need all of it.
_FINAL_STATES = ("succeeded", "failed", "cancelled")


@click.group("event", cls=OrderedGroup, short_help="Run commands and Ensembl pipelines on data events.")
def event_command() -> None:
    """Run Ensembl pipelines in response to data events, and track their jobs.

    \b
    lockd event serve                              run the service locally
    lockd event submit new_assembly homo_sapiens   submit an event
    lockd event list                               list the jobs of all events
    lockd event get dump_dna 21                    show one job
    lockd event retry dump_dna 21                  retry a failed job
    """


@event_command.command("serve", short_help="Run the service.")
@listen_options(EVENT)
@server_options
def serve_command(**given: Any) -> None:
    """Run the event service.

    By default, it listens on 127.0.0.1, on port 2190 for gRPC and 2191 for HTTP, and keeps its state in your user's
    data directory. It requires a running lockd (`lockd serve`) and two files: event_lookup.json maps each event type to
    its processes, and process_lookup.json defines each process.

    SIGTERM and Ctrl-C stop the service. Unfinished jobs resume at the next start.

    \b
    Example:
      lockd event serve --config event.yml
    """
    run("event", "serve", **given)


@event_command.command("worker", short_help="Run a worker on another machine.")
@server_options
def worker_command(**given: Any) -> None:
    """Run the jobs of an event service that is on another machine.

    The service and all its workers need the same settings, including jobs_uri (a PostgreSQL, MySQL or MariaDB
    database). With broker_uri (RabbitMQ), workers are woken for each job. Without it, they poll.

    \b
    Example:
      lockd event worker --config event.yml
    """
    run("event", "worker", **given)


@event_command.command("submit", short_help="Submit an event.")
@click.argument("type", type=TEXT)
@click.argument("genome", type=TEXT)
@click.option(
    "--field",
    "fields",
    type=TEXT,
    multiple=True,
    metavar="NAME=VALUE",
    help="Extra event field. NAME@FILE reads a long value, as JSON, from a file. Repeatable.",
)
@click.option(
    "--if-running",
    type=click.Choice(["wait", "refuse"]),
    default="wait",
    show_default=True,
    help="What to do if one of the processes is already running for GENOME.",
)
@follow_option
@output_option
@service_options(EVENT, SUBMIT_TIMEOUT_S)
def submit_command(
    type: str, genome: str, fields: tuple[str, ...], if_running: str, follow: bool, output: str, access: Access
) -> None:
    """Submit an event of type TYPE for GENOME. This starts either all processes of that type or none.

    The output has one line for each job, with its process and its ID. A field's VALUE is parsed as JSON if possible,
    and is a string otherwise.

    \b
    Examples:
      lockd event submit new_assembly homo_sapiens
      lockd event submit new_genebuild mus_musculus --field event_id=17 --follow
      lockd event submit new_genebuild mus_musculus --field genes@genes.json
    """
    event = {**dict(map(_field, fields)), "type": type, "genome": genome}
    with connected(access, EventStub) as service:
        found = service.submit(event=event, if_running=if_running.upper(), id=new_request_id())
        jobs = found.jobs
        if found.existed:
            print_stderr("this event had already been submitted, so nothing new was started")
        if follow and jobs:
            _follow(service, jobs, output)
            return
    if output == "json":
        print_json({"jobs": list(map(as_dict, jobs))})
        return
    for job in jobs:
        click.echo(_name(job))
    if not jobs:
        print_stderr(f"the event type {escaped(type)} starts no processes")


def _field(text: str) -> tuple[str, Any]:
    """Splits the argument of --field into a name and a value, which is parsed as JSON if possible."""
    from lockd_client._config import files

    name, equals, value = text.partition("=")
    file = ""
    if not equals:
        name, _, file = text.partition("@")
    if not name or not (equals or file):
        raise click.UsageError(f"--field requires NAME=VALUE or NAME@FILE, not {escaped(text)}")
    option = f"--field {escaped(name)}"
    refuse_password(option, value, "Put it in a file as JSON, and write NAME@FILE")
    try:
        source = files.text(files.read(file, FIELD_MIB_MAX)) if file else value
        return name, json.loads(source, parse_int=partial(_exact_integer, name))
    except OSError as error:
        exits.fail(f"{option}: {escaped(file)}: {error.strerror}", exits.IO)
    except ValueError as error:
        if file:
            exits.fail(f'{option}: {escaped(file)} must be JSON, such as ["a", "b"]: {error}', exits.DATA)
        return name, value
    except RecursionError:
        raise click.UsageError(f"{option} {files.TOO_DEEP}") from None


def _exact_integer(name: str, digits: str) -> int:
    """Parses an integer in a field's JSON value, and refuses one that protobuf's Struct would round."""
    if len(digits) > len(str(-EXACT_MAX)) or abs(int(digits)) > EXACT_MAX:
        hint = f"""send it as a string: --field '{escaped(name)}="{digits[:40]}"'"""
        raise click.UsageError(f"--field {escaped(name)} has an integer beyond 2^53, which would be rounded; {hint}")
    return int(digits)


def _follow(service: EventStub, jobs: Sequence[pb.Job], output: str) -> None:
    """Prints the progress of the jobs until all have finished. Exits with 1 unless all of them succeeded."""
    updates: queue.SimpleQueue[pb.Job | exits.Failure | None] = queue.SimpleQueue()
    for job in jobs:
        arguments = (service, job.process, job.id, updates)
        threading.Thread(target=_watch, args=arguments, name=f"lockd-{job.process}", daemon=True).start()
    seen = {(job.process, job.id): job for job in jobs}
    printed = dict.fromkeys(seen, "")
    left = len(jobs)
    try:
        with Progress() as progress:
            while left:
                found = updates.get()
                if found is None:
                    left -= 1
                    continue
                if isinstance(found, BaseException):
                    raise found
                key = (found.process, found.id)
                seen[key] = found
                line = f"{' '.join(map(escaped, key))}: {_state_line(found)}"
                if output == "json":
                    progress.print_line(as_json(as_dict(found)))
                elif line != printed[key]:
                    progress.print_line(line)
                printed[key] = line
                ended = sum(_state(job) in _FINAL_STATES for job in seen.values())
                progress.set("jobs finished", ended, len(seen))
    except KeyboardInterrupt:
        print_stderr(f"\nThe jobs keep running. To list them:\n{command_line('event list')}")
        raise
    if bad := [job for job in seen.values() if _state(job) != "succeeded"]:
        exits.fail(f"{len(bad)} of {len(seen)} jobs did not succeed", exits.ANSWER_IS_NO)


def _watch(
    service: EventStub, process: str, id: str, updates: queue.SimpleQueue[pb.Job | exits.Failure | None]
) -> None:
    """Puts the job into the queue after each change, then None once it has finished, or the error if the call fails."""
    try:
        for each in service.watch(process=process, id=id):
            updates.put(each.job)
        updates.put(None)
    except exits.Failure as error:  # The main thread raises it, which ends the command.
        updates.put(error)


@event_command.command("get", short_help="Show one job.")
@click.argument("process", type=TEXT)
@click.argument("id", type=TEXT)
@follow_option
@output_option
@service_options(EVENT)
def get_command(process: str, id: str, follow: bool, output: str, access: Access) -> None:
    """Show the job ID of PROCESS: its state, what it is waiting for, its output and its reports.

    \b
    Example:
      lockd event get dump_dna 21
    """
    with connected(access, EventStub) as service:
        found = service.get(process=process, id=id)
        if follow:
            _follow(service, [found.job], output)
        elif output == "json":
            print_json(as_dict(found.job) | {"reports": list(map(as_dict, found.reports))})
        else:
            click.echo(_details(found.job, found.reports))


def _details(job: pb.Job, reports: Sequence[pb.Report] = ()) -> str:
    content = as_dict(job)
    facts = {
        "Job": escaped(f"{job.process} {job.id}"),
        "State": _state_line(job),
        "Handover": escaped(job.correction.url or job.correction.handover),
        "Retry": escaped(f"not possible: {job.cannot_retry}") if job.cannot_retry else "",
        "Progress": f"{job.progress_complete} of {job.progress_total}" if job.progress_total else "",
        "Event": as_json(content["event"]) if content["event"] else "",
        "Output": as_json(content["output"]) if content["output"] else "",
        "Omitted": f"{', '.join(job.omitted)} (too large to send)" if job.omitted else "",
        "Submitted": timestamp(job.created_ms),
        "Finished": timestamp(job.completed_ms),
    }
    return details(facts, reports)


def _state_line(job: pb.Job) -> str:
    """Describes a job's state in one line, with the owners that block it and its last message."""
    waits = f", blocked by {', '.join(job.waits_for)}" if job.waits_for and _state(job) != "queued" else ""
    message = f": {job.message}" if job.message else ""
    return escaped(f"{_state(job)}{waits}{message}")


def _state(job: pb.Job) -> str:
    from lockd_client.proto import event_pb2 as pb

    return event_state(pb.State.Name(job.state))


@event_command.command("list", short_help="List jobs, newest first.")
@click.argument("process", type=TEXT, default="")
@click.option("--genome", type=TEXT, default="", help="Show only the jobs of this genome.")
@click.option(
    "--state",
    "states",
    type=click.Choice([*STATES, *EVENT_STATES_SHOWN_AS]),
    multiple=True,
    metavar="STATE",
    help=f"Show only jobs in this state: {', '.join(STATES)}. Repeatable.",
)
@last_option
@output_option
@service_options(EVENT)
def list_command(process: str, genome: str, states: tuple[str, ...], limit: int, output: str, access: Access) -> None:
    """List the jobs of all events, or only those of PROCESS, newest first.

    If PROCESS is an analysis of an eHive pipeline, the list ends with the newest 100 jobs that other tools created
    there.

    \b
    Examples:
      lockd event list
      lockd event list dump_dna --state failed
    """
    in_protocol = {shown: name for name, shown in EVENT_STATES_SHOWN_AS.items()}
    wanted = [in_protocol.get(state, state).upper() for state in states]

    def jobs_of(page: pb.ListResponse) -> Sequence[pb.Job]:
        if page.missing:
            print_stderr(escaped(page.missing))
        return page.jobs

    with connected(access, EventStub) as service:
        found = listed(partial(service.list, process=process, genome=genome, states=wanted), jobs_of, limit + 1)
        if not found and output == "text":
            print_stderr(f"no matching jobs{_genome_hint(service, process, genome, wanted)}")
    if output == "json":
        print_json({"jobs": list(map(as_dict, found[:limit]))})
    elif found:
        terminal.print_table(_HEADINGS, map(_row, found[:limit]), flexible=_FLEXIBLE, last_resort=_LAST_RESORT)
    if len(found) > limit:
        note_more(limit, "jobs")


def _genome_hint(service: EventStub, process: str, genome: str, states: Sequence[str]) -> str:
    """Names the genomes that the user may have meant, as the end of a message, or returns an empty string."""
    jobs = service.list(process=process, genome_contains=genome, states=states).jobs if genome else ()
    similar = sorted(set(map(_genome, jobs)))[:SUGGESTED_MAX]
    return f"; --genome takes an exact name, such as {' or '.join(similar)}" if similar else ""


def _row(job: pb.Job) -> tuple[str, ...]:
    event = as_dict(job)["event"] or {}
    return (
        escaped(job.process),
        escaped(job.id),
        _state(job),
        escaped(str(event.get("type", ""))),
        _genome(job),
        duration(time.time() - job.created_ms / 1000) if job.created_ms else "",
        escaped(f"waiting for {', '.join(job.waits_for)}") if job.waits_for else excerpt(job.message),
    )


@event_command.command("retry", short_help="Run failed or cancelled jobs again.")
@click.argument("process", type=TEXT)
@click.argument("ids", metavar="ID...", type=TEXT, nargs=-1, required=True)
@yes_option
@follow_option
@output_option
@service_options(EVENT)
def retry_command(process: str, ids: tuple[str, ...], yes: bool, follow: bool, output: str, access: Access) -> None:
    """Run failed or cancelled jobs of PROCESS again, oldest first. Their events' other jobs are not affected.

    A command runs again from the start. In an eHive pipeline, the jobs that failed are reset, and finished work is
    kept, unless a handover has changed the database since the run began. If only a follow-up event failed, only that is
    repeated. If one of the jobs cannot be retried, nothing changes and the exit code is 1.

    If a newer job has already run for the same genome, a retry could replace its results with older ones. The command
    then asks for confirmation. In a script, pass --yes.

    \b
    Examples:
      lockd event retry dump_dna 21 --follow
      lockd event retry dump_dna 21 22 25
    """
    with connected(access, EventStub) as service:
        jobs = [service.get(process=process, id=id).job for id in dict.fromkeys(ids)]
        _check_retries(jobs, is_confirmed=yes)
        retried = []
        for job in sorted(jobs, key=lambda job: job.created_ms):
            is_late = yes or bool(job.overtaken_by)
            queued = service.retry(process=process, id=job.id, request_id=new_request_id(), out_of_order=is_late).job
            retried.append(queued)
            if not follow:
                click.echo(as_json(as_dict(queued)) if output == "json" else _name(queued))
        if follow:
            _follow(service, retried, output)


def _check_retries(jobs: Sequence[pb.Job], *, is_confirmed: bool) -> None:
    """Exits if one of several jobs cannot be retried, or if the user does not want an older one to run last."""
    for job in jobs if len(jobs) > 1 else ():  # The service gives the reason for a single one.
        if _state(job) not in ("failed", "cancelled"):
            exits.fail(f"nothing was changed: {_name(job)} has neither failed nor been cancelled", exits.ANSWER_IS_NO)
    for job in jobs:
        if job.cannot_retry:
            exits.fail(
                f"nothing was changed: {_name(job)} cannot be retried: {escaped(job.cannot_retry)}", exits.ANSWER_IS_NO
            )
    running_again = {job.id for job in jobs if job.steps and not job.steps[0].done}
    overtaken = [job for job in jobs if job.overtaken_by and job.overtaken_by not in running_again]
    for job in overtaken:
        newer = escaped(job.overtaken_by)
        print_stderr(f"{_name(job)} is older than job {newer}, which has already run for {_genome(job)}.")
    if overtaken and not is_confirmed:
        print_stderr("A retry could replace newer results with older ones.")
        terminal.confirm("Retry anyway?")


def _genome(job: pb.Job) -> str:
    return escaped(str((as_dict(job)["event"] or {}).get("genome", "")))


def _name(job: pb.Job) -> str:
    return f"{escaped(job.process)} {escaped(job.id)}"


@event_command.command("cancel", short_help="Cancel a job and keep its record.")
@click.argument("process", type=TEXT)
@click.argument("id", type=TEXT)
@output_option
@service_options(EVENT)
def cancel_command(process: str, id: str, output: str, access: Access) -> None:
    """Cancel the job ID of PROCESS, and keep its record. The other jobs of its event are not affected.

    A running job becomes cancelled once its command has been killed. If the job has succeeded or failed, or eHive
    has started it and has work left, nothing changes and the exit code is 1. The error then names the remaining eHive
    jobs.

    \b
    Example:
      lockd event cancel dump_dna 21
    """
    with connected(access, EventStub) as service:
        job = service.cancel(process=process, id=id).job
    click.echo(as_json(as_dict(job)) if output == "json" else f"{_name(job)}: {_state_line(job)}")


@event_command.command("delete", short_help="Delete a job, and cancel it if it has not finished.")
@click.argument("process", type=TEXT)
@click.argument("id", type=TEXT)
@yes_option
@service_options(EVENT)
def delete_command(process: str, id: str, yes: bool, access: Access) -> None:
    """Delete the job ID of PROCESS. If eHive has started it and has work left, it is kept and the exit code is 1.

    The command shows the job and asks for confirmation. In a script, pass --yes.

    \b
    Example:
      lockd event delete dump_dna 21
    """
    with connected(access, EventStub) as service:
        if not yes:
            job = service.get(process=process, id=id).job
            print_stderr(_details(job))
            terminal.confirm("Delete it?")
        service.delete(process=process, id=id)
