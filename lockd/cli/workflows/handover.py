"""Implements `lockd handover`, which runs the Ensembl handover service, and submits and manages handovers."""

import re
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from importlib import resources
from typing import TYPE_CHECKING, Any

import click

from lockd.cli import exits
from lockd.cli.groups import OrderedGroup
from lockd.cli.options import follow_option, last_option, output_option, yes_option
from lockd.cli.output import terminal
from lockd.cli.output.hints import command_line, is_given, note_more
from lockd.cli.output.progress import Progress
from lockd.cli.output.terminal import as_json, print_json, print_stderr
from lockd.cli.output.text import duration, timestamp
from lockd.cli.params import TEXT
from lockd.cli.workflows.client import as_dict, connected, listed, new_request_id, refuse_password, resolve_paths
from lockd.cli.workflows.handover_bulk import SUBMIT_TIMEOUT_S, bulk_command, drop_unreadable_option
from lockd.cli.workflows.options import listen_options, run, server_options
from lockd.cli.workflows.output import details, event_state, excerpt, message_text, report_line
from lockd.cli.workflows.services import HANDOVER, Access, service_options
from lockd.cli.workflows.stubs import HandoverStub
from lockd.escape import escaped
from lockd.wording import counted

if TYPE_CHECKING:
    from lockd_client.proto import handover_pb2 as pb

DRY_RUN_TIMEOUT_S = 3600.0  # A dry run includes the datachecks, which can take long.
STATES = ("queued", "running", "waiting", "retrying", "succeeded", "failed", "cancelled")

_BAR = 6  # This many columns are enough for a few stages, and leave room for the message.
_HEADINGS = ("DATABASE", "STATE", "PROGRESS", "AGE", "CONTACT", "MESSAGE", "ID")
_FLEXIBLE = ("DATABASE", "MESSAGE", "CONTACT")
_SPARE = ("ID", "CONTACT")
_USE_THE_PROMPT = "Remove it and pass {} to be prompted for it, or put the URI in a file for `lockd handover bulk`"
_HAS_USER = re.compile(r"\s*[\w+]+://[^/]+@")  # An @ in a path, as of a SQLite file, is no place for a password.
_FINAL_STATES = ("SUCCEEDED", "FAILED", "CANCELLED")


@click.group("handover", cls=OrderedGroup, short_help="Check, copy and announce Ensembl databases.")
def handover_command() -> None:
    """Hand Ensembl databases over to the next team: check, copy and announce them.

    \b
    lockd handover serve               run the service locally
    lockd handover submit URI --contact me@example.org --comment "new assembly"
    lockd handover list                list handovers, newest first
    lockd handover get DATABASE        show one handover and its reports
    """


@handover_command.command("serve", short_help="Run the service.")
@listen_options(HANDOVER)
@server_options
def serve_command(**given: Any) -> None:
    """Run the handover service.

    By default, it listens on 127.0.0.1, on port 2180 for gRPC and 2181 for HTTP, and keeps its state in your user's
    data directory. It requires a running lockd (`lockd serve`), whose locks keep handovers from conflicting. Set
    staging_uri, unless every handover names its own target.

    SIGTERM and Ctrl-C stop the service. Unfinished handovers resume at the next start.

    \b
    Examples:
      STAGING_URI=mysql://ann:PASSWORD@db1:3306/ lockd handover serve
      lockd handover serve --config handover.yml
    """
    run("handover", "serve", **given)


@handover_command.command("worker", short_help="Run a worker on another machine.")
@server_options
def worker_command(**given: Any) -> None:
    """Run the handovers of a service that is on another machine.

    The service and all its workers need the same settings, including jobs_uri (a PostgreSQL, MySQL or MariaDB
    database). With broker_uri (RabbitMQ), workers are woken for each job. Without it, they poll.

    \b
    Example:
      lockd handover worker --config handover.yml
    """
    run("handover", "worker", **given)


@handover_command.command("submit", short_help="Submit a database for handover.")
@click.argument("uri", type=TEXT)
@click.option("--target", type=TEXT, default="", metavar="URI", help="Destination. Default: the staging server.")
@click.option("--contact", type=TEXT, required=True, metavar="EMAIL", help="Who to notify if it fails.")
@click.option("--comment", type=TEXT, required=True, help="What has changed in the database.")
@click.option("-p", "--password", is_flag=True, help="Prompt for the password of URI, or read it from a pipe.")
@click.option("--target-password", is_flag=True, help="Prompt for the password of --target, or read it from a pipe.")
@follow_option
@click.option("--dry-run", is_flag=True, help="Run all checks and show what would change, without changing anything.")
@drop_unreadable_option
@output_option
@service_options(HANDOVER, SUBMIT_TIMEOUT_S)
def submit_command(
    uri: str,
    target: str,
    contact: str,
    comment: str,
    password: bool,
    target_password: bool,
    follow: bool,
    dry_run: bool,
    drop_unreadable: bool,
    output: str,
    access: Access,
) -> None:
    """Hand over the database at URI, and print the handover ID.

    URI is mysql://USER@HOST:PORT/DATABASE, or sqlite:////PATH for a file. The service validates the database
    immediately. If it rejects the database, the reason is printed and the exit code is 65. Otherwise the handover
    continues in the background. With both -p and --target-password, a pipe must have the source's password on its
    first line, and the target's on the second.

    --dry-run also runs the datachecks and the checks before the copy, and lists what would be created, replaced and
    dropped. It waits up to an hour unless you pass --timeout. The exit code is 1 if the handover would fail.

    \b
    Examples:
      lockd handover submit URI --contact me@example.org --comment "new genes"
      lockd handover submit mysql://ann@db1/mus_musculus_core_100_39 -p --follow \\
        --contact ann@example.org --comment "new assembly"
    """
    refuse_password("URI", uri, _USE_THE_PROMPT.format("-p"))
    refuse_password("--target", target, _USE_THE_PROMPT.format("--target-password"))
    if password and not _HAS_USER.match(uri):
        exits.fail("-p requires a user in the URI: mysql://USER@HOST/DATABASE", exits.DATA)
    if target_password and not _HAS_USER.match(target):
        exits.fail("--target-password requires a user in --target: mysql://USER@HOST/", exits.DATA)
    if password:
        uri = _with_password(uri, "Password")
    if target_password:
        target = _with_password(target, "Target's password")
    fields = resolve_paths({"src_uri": uri, "tgt_uri": target, "contact": contact, "comment": comment})
    fields |= {"token": new_request_id(), "drop_unreadable": drop_unreadable}
    if dry_run:
        _dry_run(fields, output, access)
        return
    with connected(access, HandoverStub) as service:
        found = service.submit(**fields).handover
        if not follow:
            click.echo(as_json(as_dict(found)) if output == "json" else found.token)
            if output == "text" and terminal.is_terminal(sys.stderr):
                print_stderr(
                    f"{escaped(found.database)} was submitted. To follow its progress:\n{_follow_line(found.token)}"
                )
            return
        _follow(service, found.token, output)


def _dry_run(fields: dict[str, Any], output: str, access: Access) -> None:
    if not is_given("timeout"):
        access = replace(access, timeout=DRY_RUN_TIMEOUT_S)
    with connected(access, HandoverStub) as service:
        forecast = service.dry_run(**fields)
    if output == "json":
        print_json(as_dict(forecast))
    else:
        rows = {
            "Source": [forecast.src_uri],
            "Would create": forecast.creates,
            "Would replace": forecast.replaces,
            "Would drop": forecast.drops or ["nothing"],
            "Note": forecast.notes,
            "Problem": forecast.problems,
        }
        for label, values in rows.items():
            for value in values:
                click.echo(f"{label:14} {message_text(value)}")
    if forecast.problems:
        exits.fail("the handover would fail; nothing was changed", exits.ANSWER_IS_NO)


def _with_password(uri: str, prompt: str) -> str:
    """Returns the URI with a password inserted, which it prompts for or reads from stdin."""
    from urllib.parse import quote

    if terminal.is_terminal(sys.stdin):
        secret = click.prompt(prompt, hide_input=True, err=True)
    else:
        secret = sys.stdin.readline(65_536).rstrip("\r\n")  # The service refuses a URI long before that.
    scheme, _, rest = uri.partition("://")
    user, _, location = rest.rpartition("@")
    return f"{scheme}://{user}:{quote(secret, safe='')}@{location}"


def _follow_line(token: str) -> str:
    return command_line("handover get", token, "--follow")


def _follow(service: HandoverStub, token: str, output: str, *, after: int = 0, expected: str = "SUCCEEDED") -> None:
    """Prints a handover's reports whose IDs are above `after`, until it finishes. Exits with 1 unless its final state
    is `expected`.
    """
    last, handover = after, None
    reported = ""
    try:
        with Progress(_BAR) as progress:
            for response in service.watch(token=token):
                handover = response.handover
                new_reports = [report for report in response.reports if report.id > last]
                last = new_reports[-1].id if new_reports else last
                reported = response.reports[-1].message if response.reports else reported
                if output == "json":
                    progress.print_line(
                        as_json({"handover": as_dict(handover), "reports": list(map(as_dict, new_reports))})
                    )
                else:
                    for report in new_reports:
                        progress.print_line(report_line(report))
                progress.set(_activity(handover, reported), handover.progress_complete, handover.progress_total)
    except KeyboardInterrupt:
        print_stderr(f"\nThe handover keeps running. To follow it again:\n{_follow_line(token)}")
        raise
    if handover is not None and _state(handover) != expected:
        outcome = (
            "was not handed over" if expected == "SUCCEEDED" else f"{_state(handover).lower()} before it was cancelled"
        )
        exits.fail(f"{escaped(handover.database)} {outcome}", exits.ANSWER_IS_NO)


def _activity(handover: pb.Handover, reported: str) -> str:
    """Returns the text for the progress bar: what the handover is waiting for, its current phase, or else its step.

    `reported` is the text of its latest report, which is already on the screen.
    """
    if handover.waits_for:
        return f"waiting for {escaped(', '.join(handover.waits_for))}"
    if _state(handover) == "QUEUED":
        return escaped(handover.message or "queued")
    return escaped(handover.step) if handover.message in ("", reported) else message_text(handover.message)


@handover_command.command("get", short_help="Show one handover and its reports.")
@click.argument("id_or_database", metavar="ID|DATABASE", type=TEXT)
@follow_option
@output_option
@service_options(HANDOVER)
def get_command(id_or_database: str, follow: bool, output: str, access: Access) -> None:
    """Show a handover: its state, what it is doing or waiting for, its event jobs, and its reports.

    Pass a handover ID, or the name of a database to see its latest handover.

    \b
    Examples:
      lockd handover get homo_sapiens_core_100_38
      lockd handover get 0a2b6c1e-54f8-4b7d-9f7e-3f1f2c9d8e01 --follow
    """
    with connected(access, HandoverStub) as service:
        token = _resolve_id(service, id_or_database)
        if follow:
            _follow(service, token, output)
            return
        found = service.get(token=token)
        if output == "json":
            print_json(as_dict(found.handover) | {"reports": list(map(as_dict, found.reports))})
        else:
            click.echo(_details(found.handover, found.reports, _succession(found) | _event_jobs(service, token)))


def _succession(found: pb.GetResponse) -> dict[str, str]:
    """Returns the facts about a newer handover that has taken this one's place."""
    newer = found.successor
    what = f"handed over {newer.database}, which supersedes it" if newer.database else "replaced the target"
    return {
        "Newer": escaped(f"handover {newer.token} has since {what}") if newer.token else "",
        "Retry": escaped(f"not possible: {found.cannot_retry}") if found.cannot_retry else "",
    }


def _event_jobs(service: HandoverStub, token: str) -> dict[str, str]:
    """Returns the facts about a handover's event jobs, with one line for each job, or the reason why there are none."""
    try:
        found = service.list_event_jobs(token=token)
    except exits.Failure as error:
        return {"Jobs": f"cannot be listed: {error}"}

    def line(job: pb.EventJob) -> str:
        name = f"{job.process} {job.id}".rstrip()
        state = f": {event_state(job.state)}" if job.state else ""
        return escaped(f"{name} ({job.type} of {job.genome}){state}{' after a retry' * job.retried}")

    groups = {"Overlapped": found.overlapped, "Running": found.running, "Started": found.started}
    missing = escaped(f"may be missing here: {found.missing}") if found.missing else ""
    return {name: "\n".join(map(line, jobs)) for name, jobs in groups.items()} | {"Jobs": missing}


def _resolve_id(service: HandoverStub, id_or_database: str) -> str:
    """Resolves a database name to the ID of its latest handover. Anything else is taken to be a handover ID."""
    found = service.list(database=id_or_database, page_size=1).handovers
    return found[0].token if found else id_or_database


def _details(handover: pb.Handover, reports: Sequence[pb.Report] = (), more: Mapping[str, str] | None = None) -> str:
    is_reported = bool(reports) and reports[-1].message == handover.message
    state = _state(handover)
    waits = f", blocked by {', '.join(handover.waits_for)}" if handover.waits_for else ""
    step = f", step {handover.step}" if handover.step and state not in _FINAL_STATES else ""
    facts = {
        "Database": handover.database,
        "State": f"{state.lower()}{step}{waits}",
        "Progress": f"{handover.progress_complete} of {handover.progress_total}",
        "Activity": "" if is_reported or state in _FINAL_STATES else handover.message,
        "From": handover.src_uri,
        "To": handover.tgt_uri,
        "Contact": handover.contact,
        "Comment": handover.comment,
        "Submitted": timestamp(handover.created_ms) + (f" by {handover.submitted_by}" if handover.submitted_by else ""),
        "Finished": timestamp(handover.ended_ms),
        "ID": handover.token,
    }
    return details({name: escaped(value) for name, value in facts.items()} | dict(more or {}), reports)


def _state(handover: pb.Handover) -> str:
    from lockd_client.proto import handover_pb2 as pb

    return str(pb.State.Name(handover.state))


@handover_command.command("list", short_help="List handovers, newest first.")
@click.option("--release", type=click.IntRange(min=1), metavar="N", help="Show only this Ensembl release, such as 100.")
@click.option("--contact", type=TEXT, default="", metavar="EMAIL", help="Show only handovers with this contact.")
@click.option(
    "--state",
    "states",
    type=click.Choice(STATES),
    multiple=True,
    metavar="STATE",
    help=f"Show only handovers in this state: {', '.join(STATES)}. Repeatable.",
)
@last_option
@output_option
@service_options(HANDOVER)
def list_command(
    release: int | None, contact: str, states: tuple[str, ...], limit: int, output: str, access: Access
) -> None:
    """List handovers, newest first. PROGRESS counts the finished stages.

    \b
    Examples:
      lockd handover list --state failed
      lockd handover list --release 100 --contact ann@example.org -n 1000
    """
    with connected(access, HandoverStub) as service:
        wanted = [state.upper() for state in states]
        found = _list_handovers(service, limit + 1, release=release or 0, contact=contact, states=wanted)
        _show(service, found[:limit], output)
    if len(found) > limit:
        note_more(limit, "handovers")


def _list_handovers(service: HandoverStub, limit: int, **filters: Any) -> list[pb.Handover]:
    return listed(partial(service.list, **filters), lambda page: page.handovers, limit)


def _show(service: HandoverStub, found: Sequence[pb.Handover], output: str) -> None:
    if output == "json":
        print_json({"handovers": list(map(as_dict, found))})
    elif found:
        overlaps, missing = _overlaps(service)
        rows = (_row(each, overlaps.get(each.token, 0)) for each in found)
        terminal.print_table(_HEADINGS, rows, flexible=_FLEXIBLE, spare=_SPARE)
        if missing:
            print_stderr(f"overlapped jobs may be missing here: {escaped(missing)}")
    else:
        print_stderr("no matching handovers")


def _overlaps(service: HandoverStub) -> tuple[Mapping[str, int], str]:
    """Returns the number of event jobs that each handover has overlapped, and why any are missing."""
    try:
        found = service.count_overlaps()
    except exits.Failure as error:
        return {}, str(error)
    return found.jobs, found.missing


def _row(handover: pb.Handover, overlapped: int) -> tuple[str, ...]:
    summary = handover.summary or handover.message
    news = escaped(f"waiting for {', '.join(handover.waits_for)}") if handover.waits_for else excerpt(summary)
    return (
        escaped(handover.database),
        _state(handover).lower(),
        f"{handover.progress_complete}/{handover.progress_total}",
        duration(time.time() - handover.created_ms / 1000),
        escaped(handover.contact),
        f"overlapped {counted(overlapped, 'job')}; {news}" if overlapped else news,
        escaped(handover.token),
    )


@handover_command.command("summary", short_help="Show the latest handover of each of a contact's databases.")
@click.argument("contact", metavar="EMAIL", type=TEXT)
@click.option("--release", type=click.IntRange(min=1), metavar="N", help="Show only this Ensembl release, such as 100.")
@output_option
@service_options(HANDOVER)
def summary_command(contact: str, release: int | None, output: str, access: Access) -> None:
    """Show the latest handover of each database whose contact is EMAIL.

    The exit code is 1 if any of them failed or was cancelled.

    \b
    Example:
      lockd handover summary ann@example.org --release 100
    """
    with connected(access, HandoverStub) as service:
        found = _list_handovers(service, sys.maxsize, contact=contact, release=release or 0)
        last = {each.database: each for each in reversed(found)}
        latest = sorted(last.values(), key=lambda each: each.database)
        _show(service, latest, output)
    failed = sum(_state(each) in ("FAILED", "CANCELLED") for each in latest)
    if failed:
        exits.fail(f"{failed} of {len(latest)} databases were not handed over", exits.ANSWER_IS_NO)


@handover_command.command("retry", short_help="Resume a failed or cancelled handover.")
@click.argument("id_or_database", metavar="ID|DATABASE", type=TEXT)
@click.option("--recheck", is_flag=True, help="Run the datachecks again, even if they have passed.")
@follow_option
@output_option
@service_options(HANDOVER)
def retry_command(id_or_database: str, recheck: bool, follow: bool, output: str, access: Access) -> None:
    """Resume a failed or cancelled handover at the step that did not finish. It keeps its ID and its reports.

    A copy that was rolled back is made again. The datachecks are repeated if the source has changed since they passed.

    \b
    Example:
      lockd handover retry homo_sapiens_core_100_38 --follow
    """
    with connected(access, HandoverStub) as service:
        token = _resolve_id(service, id_or_database)
        known = _last_report(service, token) if follow else 0
        found = service.retry(token=token, recheck=recheck, request_id=new_request_id()).handover
        if follow:
            _follow(service, token, output, after=known)
        else:
            click.echo(as_json(as_dict(found)) if output == "json" else found.token)


@handover_command.command("cancel", short_help="Cancel a handover and keep its record.")
@click.argument("id_or_database", metavar="ID|DATABASE", type=TEXT)
@click.option("-f", "--follow", is_flag=True, help="Wait until the rollback has finished.")
@output_option
@service_options(HANDOVER)
def cancel_command(id_or_database: str, follow: bool, output: str, access: Access) -> None:
    """Cancel a handover. Its record and reports are kept, and `lockd handover retry` resumes it.

    The target is rolled back to its previous content, unless the metadata has already been loaded.

    \b
    Example:
      lockd handover cancel homo_sapiens_core_100_38 --follow
    """
    with connected(access, HandoverStub) as service:
        token = _resolve_id(service, id_or_database)
        known = _last_report(service, token) if follow else 0
        found = service.cancel(token=token).handover
        if follow:
            _follow(service, token, output, after=known, expected="CANCELLED")
        else:
            click.echo(as_json(as_dict(found)) if output == "json" else message_text(found.message))


def _last_report(service: HandoverStub, token: str) -> int:
    reports = service.get(token=token).reports
    return reports[-1].id if reports else 0


@handover_command.command("delete", short_help="Delete a handover, and stop it if it is running.")
@click.argument("id_or_database", metavar="ID|DATABASE", type=TEXT)
@yes_option
@service_options(HANDOVER)
def delete_command(id_or_database: str, yes: bool, access: Access) -> None:
    """Delete a handover and its reports. A running handover is stopped, and its target is rolled back unless its
    metadata are already loaded. The command says which it is.

    The command shows the handover and asks for confirmation. In a script, pass --yes.

    \b
    Example:
      lockd handover delete homo_sapiens_core_100_38
    """
    with connected(access, HandoverStub) as service:
        token = _resolve_id(service, id_or_database)
        if not yes:
            found = service.get(token=token).handover
            print_stderr(_details(found))
            terminal.confirm("Delete it?")
        if message := service.delete(token=token).message:
            print_stderr(message_text(message))


handover_command.add_command(bulk_command)


@handover_command.command("datachecks", short_help="Print a starter file of datachecks.")
def datachecks_command() -> None:
    """Print a starter file of datachecks for Ensembl's core schema.

    It checks the required meta keys and the references between tables. Edit it, and point the setting dc_uri at it.

    \b
    Example:
      lockd handover datachecks > datachecks.yml
    """
    click.echo(resources.files("lockd.workflows").joinpath("core_datachecks.yml").read_text(), nl=False)
