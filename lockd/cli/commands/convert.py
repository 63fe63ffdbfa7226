"""Implements `lockd convert`, which changes what a hold covers without releasing it."""

from typing import Any

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.options import cluster_options, output_option
from lockd.cli.output.hints import command_line
from lockd.cli.output.locks import describe_holder
from lockd.cli.output.terminal import print_json
from lockd.cli.params import NAME, TOKEN
from lockd.cli.wants import describe_too_few_slots, mode_options, parse_wants
from lockd.escape import escaped
from lockd.machine.constants import HOLDERS_REPORTED_MAX


@click.command("convert", short_help="Upgrade, downgrade or resize a hold without releasing it.")
@click.argument("names", metavar="NAME...", nargs=-1, type=NAME)
@click.option("--token", type=TOKEN, required=True, metavar="TOKEN", help="The token that `lockd lock` printed.")
@mode_options
@output_option
@cluster_options
def convert_command(names: tuple[str, ...], token: int, output: str, cluster: Cluster, **modes: Any) -> None:
    """Make the hold with --token hold exactly the given locks, and print its new fencing token. The old token stops
    working, and the lease stays the same.

    The command never waits. If someone else blocks the change, the hold stays as it was and the exit code is 1. Do not
    convert the hold of a `lockd run`, which would see its lock as lost.

    \b
    Examples:
      lockd convert index --token 17
      lockd convert index --token 18 --shared
    """
    wants = parse_wants(names, **modes)
    with connected(cluster) as client:
        from lockd_client import Outcome

        answer = client.convert(token, [want.for_client() for want in wants])
        if answer.outcome == Outcome.TOO_FEW_SLOTS:
            exits.fail(describe_too_few_slots(client, wants), exits.DATA)
    others = [holder for holder in answer.holders if holder.token != token]
    if output == "json":
        content = {"converted": answer.acquired, "outcome": answer.outcome, "token": answer.token}
        print_json(content | {"held_slots": dict(answer.held_slots), "holders": others})
    elif answer.acquired:
        click.echo(answer.token)
    if answer.outcome == Outcome.NOT_HELD:
        exits.fail(f"token {token} holds no lock", exits.ANSWER_IS_NO)
    if answer.outcome == Outcome.HOLD_BUSY:
        exits.fail(f"token {token} was acquired more than once, so it cannot be converted", exits.ANSWER_IS_NO)
    if not answer.acquired:
        what = escaped(", ".join(want.name for want in wants))
        lines = [describe_holder(holder) for holder in others] or [f"waiters or a lock delay block {what}"]
        if len(answer.holders) >= HOLDERS_REPORTED_MAX:
            lines += ["There may be more:", command_line("list", wants[0].name)]
        exits.fail("\n".join([f"token {token} was not converted, and keeps its locks", *lines]), exits.ANSWER_IS_NO)
