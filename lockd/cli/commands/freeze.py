"""Implements `lockd freeze` and `lockd thaw`, which stop and resume all locking under a prefix."""

import math
import sys
from contextlib import nullcontext
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.completion import candidates
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import user_at_host
from lockd.cli.options import cluster_options, output_option
from lockd.cli.output.hints import command_line, note_wildcard, see, thaw_line
from lockd.cli.output.locks import describe_holder, is_freeze
from lockd.cli.output.terminal import is_terminal, print_json, print_stderr
from lockd.cli.output.text import duration, shell_word
from lockd.cli.output.wait_status import showing_wait_status
from lockd.cli.params import PREFIX, REASON, TEXT, WAIT
from lockd.cli.wants import Want
from lockd.escape import escaped
from lockd.machine.constants import HOLDERS_REPORTED_MAX

if TYPE_CHECKING:
    from lockd_client import Holder

WAIT_S = 60.0


@click.command("freeze", short_help="Stop all locking under a prefix, for maintenance.")
@click.argument("prefix", type=PREFIX)
@click.option("--reason", type=REASON, required=True, help="Why you freeze it. Everyone who is blocked sees this.")
@click.option(
    "-w",
    "--wait",
    type=WAIT,
    default=WAIT_S,
    help=f"How long to wait for current holders to finish, or `forever`. Default: {WAIT_S:g}s.",
)
@click.option("--owner", type=TEXT, help="Owner label that others see. Default: user@host.")
@output_option
@cluster_options
def freeze_command(prefix: str, reason: str, wait: float, owner: str | None, output: str, cluster: Cluster) -> None:
    """Lock every name that begins with PREFIX until `lockd thaw`, and print the fencing token. A freeze never expires.

    New requests queue behind the freeze while the current holders finish. If some are left after --wait, the command
    names them and exits with 1, and nothing is frozen.

    \b
    Example:
      lockd freeze db/staging/ --reason "disk swap"
    """
    note_wildcard(prefix)
    owner = user_at_host() if owner is None else owner
    token = 0
    left: tuple[Holder, ...] = ()
    shows_status = wait > 0 and is_terminal(sys.stderr)
    with connected(cluster) as client:
        from lockd_client import LockTimeout

        try:
            with showing_wait_status(client, [Want(prefix, tree=True)]) if shows_status else nullcontext():
                token = client.freeze(prefix, reason=reason, wait=None if math.isinf(wait) else wait, owner=owner)
        except LockTimeout as error:
            left = error.holders
    if output == "json":
        print_json({"prefix": prefix, "frozen": token > 0, "token": token, "holders": left})
    elif token:
        click.echo(token)
    if not token:
        exits.fail(_refusal(prefix, reason, wait, left), exits.ANSWER_IS_NO)
    if is_terminal(sys.stderr):
        print_stderr(f"{escaped(prefix)} is frozen. To thaw it:\n{thaw_line(prefix)}")


def _refusal(prefix: str, reason: str, wait: float, left: tuple[Holder, ...]) -> str:
    """Returns the message for a freeze that timed out, with the holders that are left."""
    head = f"{escaped(prefix)} was not frozen{f' within {duration(wait)}' if wait else ''}"
    if not left:
        return f"{head}: earlier waiters or a lock delay block it; {see('list --waiters')}"
    lines = [f"{head}. These holders are left:", *(f"  {describe_holder(holder)}" for holder in left)]
    if len(left) >= HOLDERS_REPORTED_MAX:
        lines += ["There may be more:", command_line("list", prefix)]
    if not all(map(is_freeze, left)):
        lines += ["To ask them to finish:", command_line("ask", prefix, f"--tree --reason {shell_word(reason)}")]
    return "\n".join(lines)


@click.command("thaw", short_help="End a freeze.")
@click.argument("prefix", type=PREFIX, shell_complete=candidates.freezes)
@click.option("--force", is_flag=True, help="Also end a freeze of another identity. Requires the admin role.")
@click.option("--owner", type=TEXT, help="Who ends the freeze, if it is forced. Default: user@host.")
@output_option
@cluster_options
def thaw_command(prefix: str, force: bool, owner: str | None, output: str, cluster: Cluster) -> None:
    """End the freeze of PREFIX, so that its waiters continue. If exactly this prefix is not frozen, the exit code is 1.

    \b
    Example:
      lockd thaw db/staging/
    """
    with connected(cluster) as client:
        ended = client.thaw(prefix, force=force, owner=user_at_host() if owner is None else owner)
        near = [] if ended else [holder for holder in client.list(prefix) if is_freeze(holder)]
    if output == "json":
        print_json({"prefix": prefix, "thawed": ended is not None, "freeze": ended})
    if not ended:
        others = [line for holder in near for line in (describe_holder(holder), thaw_line(holder.tree))]
        exits.fail("\n".join([f"there is no freeze of exactly {escaped(prefix)}", *others]), exits.ANSWER_IS_NO)
