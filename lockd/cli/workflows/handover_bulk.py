"""Implements `lockd handover bulk`, which submits all handovers that a file lists."""

import itertools
import json
import sys
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import click

from lockd.cli import exits
from lockd.cli.options import output_option
from lockd.cli.output.terminal import print_json, print_stderr
from lockd.cli.params import TEXT
from lockd.cli.workflows.bulk_file import BadLine, entries
from lockd.cli.workflows.client import NameDenied, as_dict, connected, resolve_paths
from lockd.cli.workflows.services import HANDOVER, Access, service_options
from lockd.cli.workflows.stubs import HandoverStub
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client.proto import handover_pb2 as pb

SUBMIT_TIMEOUT_S = 120.0
"""The default timeout of a submission. It is long because the service queries the databases before it replies."""

_NAMESPACE = uuid.UUID("0f6d2f4c-8f0b-4f2e-9a57-0a9a5a3c2f10")
"""The UUID namespace of the handover IDs that are derived from a file's lines."""

FILE_MIB_MAX = 16
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
"""The first bytes of a ZIP archive, such as an .xlsx or .ods file, and those of an .xls file."""

drop_unreadable_option = click.option(
    "--drop-unreadable",
    is_flag=True,
    help="Let the target lack views, routines, triggers and events that the source's user may not read.",
)


class Line(NamedTuple):
    """One handover of a bulk file, with the number of the line on which it starts."""

    number: int
    fields: Mapping[str, str]

    def token(self, attempt: int) -> str:
        """Derives a handover ID from the fields, so that a repeated run does not submit the handover twice.

        The source's password is left out, so changing it does not change the ID.
        """
        scheme, _, rest = self.fields["src_uri"].partition("://")
        user, _, location = rest.rpartition("@")
        known = {**self.fields, "src_uri": f"{scheme}://{user.partition(':')[0]}@{location}", "attempt": str(attempt)}
        return str(uuid.uuid5(_NAMESPACE, json.dumps(known, sort_keys=True)))


@click.command("bulk", short_help="Submit all the databases listed in a file.")
@click.argument("file", type=click.Path(path_type=Path, allow_dash=True), metavar="FILE")
@click.option("--contact", type=TEXT, default="", metavar="EMAIL", help="Contact for lines that have none.")
@click.option("--comment", type=TEXT, default="", help="Comment for lines that have none.")
@drop_unreadable_option
@output_option
@service_options(HANDOVER, SUBMIT_TIMEOUT_S)
def bulk_command(file: Path, contact: str, comment: str, drop_unreadable: bool, output: str, access: Access) -> None:
    """Hand over the databases listed in FILE, one per line. With - as FILE, read stdin.

    Each line has a URI, which may include a password, and optionally a comment after a space, tab, comma or semicolon.
    FILE may instead contain JSON objects, a JSON array, or a CSV table with a header row. Their fields are src_uri, and
    optionally tgt_uri, contact and comment. Empty lines and lines that begin with # are skipped.

    It is safe to run the command again. A line is skipped if a handover with the same source, target, contact and
    comment is under way or has succeeded, even if that one has been deleted. To repeat it, change its comment. If a
    line is refused, the others are still submitted, and the exit code is 65.

    \b
    Example:
      lockd handover bulk friday.txt --contact ann@example.org --comment "new"
    """
    lines = list(_read(file, {"contact": contact, "comment": comment}))
    if not lines:
        print_stderr(f"{escaped(str(file))} lists no databases")
    refused, code = 0, exits.DATA
    with connected(access, HandoverStub) as service:
        for line in lines:
            try:
                found, is_new = _submit(service, line, drop_unreadable)
            except exits.Failure as error:
                if isinstance(error, NameDenied):  # The refusal affects only this line.
                    code = exits.NOPERM
                elif error.code != exits.DATA:
                    raise
                refused += 1
                print_stderr(f"line {line.number}: {error.message}")
                continue
            if output == "json":
                print_json({"line": line.number, "is_new": is_new, **as_dict(found)})
            else:
                word = "submitted" if is_new else "exists"
                click.echo(f"{word:9}  {escaped(found.token)}  {escaped(found.database)}")
    if refused:
        exits.fail(f"{refused} of {len(lines)} handovers were refused", code)


def _submit(service: HandoverStub, line: Line, drop_unreadable: bool) -> tuple[pb.Handover, bool]:
    """Submits a line, and returns its handover and whether that is new.

    If the earlier attempts failed or were cancelled, it submits the line under the ID of the next attempt.
    """
    from lockd_client.proto import handover_pb2 as pb

    for attempt in itertools.count(1):
        token = line.token(attempt)
        found = service.submit(token=token, drop_unreadable=drop_unreadable, unless_submitted=True, **line.fields)
        if not (found.existed and found.handover.state in (pb.FAILED, pb.CANCELLED)):
            break
    return found.handover, not found.existed


def _read(file: Path, defaults: Mapping[str, str]) -> Iterator[Line]:
    """Yields the handovers in a file, with `defaults` for any fields that they lack. Exits if a line is invalid."""
    from lockd_client._config import files

    try:
        content = files.read(sys.stdin.buffer if str(file) == "-" else file, FILE_MIB_MAX)
        if content.startswith(_WORKBOOKS):
            what = "is a spreadsheet (.xlsx, .xls or .ods) or a ZIP archive, not a text file"
            exits.fail(f"{escaped(str(file))} {what}: save the sheet as CSV (UTF-8), and submit that", exits.DATA)
        text = files.text(content)
    except OSError as error:
        exits.fail(f"{escaped(str(file))}: {error.strerror}", exits.IO)
    except files.BadFile as error:
        exits.fail(f"{escaped(str(file))} {error}", exits.DATA)
    try:
        found = list(entries(text, lambda note: print_stderr(escaped(note))))
    except BadLine as error:
        exits.fail(f"{escaped(str(error))}; nothing was submitted", exits.DATA)
    for number, given in found:
        fields = {**defaults, **given}
        for name in ("src_uri", "contact", "comment"):
            fields[name] = fields.get(name) or defaults.get(name, "")
            if not fields[name]:
                # It may be a title, or have its columns in another order.
                if name != "src_uri" and "://" not in fields["src_uri"]:
                    advice = "start it with # if it is a title"
                    exits.fail(f"line {number} does not start with a URI; {advice}. Nothing was submitted", exits.DATA)
                option = f": pass --{name}" if name in defaults else ""
                exits.fail(f"line {number} has no {name}{option}; nothing was submitted", exits.DATA)
        yield Line(number, resolve_paths(fields))
