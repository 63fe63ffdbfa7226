"""Implements `lockd renew`, which extends the lease of a hold that `lockd lock` acquired."""

import sys
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.options import cluster_options, output_option
from lockd.cli.output.locks import describe_hold
from lockd.cli.output.terminal import is_terminal, print_json, print_stderr
from lockd.cli.output.text import duration, since
from lockd.cli.params import NAME, TOKEN
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, LockdClient


@click.command("renew", short_help="Extend a lock that `lockd lock` acquired.")
@click.argument("name", type=NAME)
@click.option("--token", type=TOKEN, required=True, metavar="TOKEN", help="The token that `lockd lock` printed.")
@output_option
@cluster_options
def renew_command(name: str, token: int, output: str, cluster: Cluster) -> None:
    """Start the --ttl of the lock NAME again, also for any locks that were acquired together with it. The token stays
    the same. Use this before each step of a job that keeps a lock over several steps.

    If the lock has expired, was released or is being broken, the exit code is 1, and the job must not go on. A lock
    without a TTL is only checked.

    \b
    Example:
      token=$(lockd lock deploy --ttl 20m)
      lockd renew deploy --token "$token" && ./next-step.sh
    """
    with connected(cluster) as client:
        from lockd_client import _operator

        hold = _operator.hold(client, name, token)
        if hold and hold.session_id:
            exits.fail(f"token {token} belongs to a session, which only its own program keeps alive", exits.DATA)
        remaining = _renew(client, hold) if hold else None
        refusal = _refusal(client, name, token) if remaining is None else ""
    if output == "json":
        print_json({"name": name, "token": token, "renewed": not refusal, "lease_remaining": remaining or 0.0})
    if refusal:
        exits.fail(refusal, exits.ANSWER_IS_NO)
    if is_terminal(sys.stderr):
        until = f"for {duration(remaining)}, until {since(-remaining)}" if remaining else "until you unlock it"
        print_stderr(f"You hold {escaped(name)} {until}.")


def _renew(client: LockdClient, hold: Holder) -> float | None:
    """Renews a hold by its own TTL, and returns the seconds that remain, 0 if it has no TTL, or None if it is lost."""
    if not hold.ttl:
        return None if hold.stopping else 0.0
    answer = client.renew(hold.token, hold.ttl)
    return answer.lease_remaining if answer.renewed else None


def _refusal(client: LockdClient, name: str, token: int) -> str:
    """Returns the message that says why a hold was not renewed, and who has the lock now."""
    from lockd_client import _operator

    hold = _operator.hold(client, name, token)
    if hold is None or (hold.ttl and not hold.lease_remaining and not hold.stopping):
        others = [line for each in client.get(name).holders if each.token != token for line in describe_hold(each)]
        problem = f"token {token} does not hold {escaped(name)}. It may have expired, or been released or broken"
        return "\n".join([problem, *others])
    why = "is being broken" if hold.stopping else "was locked by another identity"
    return "\n".join([f"{escaped(name)} {why}, so you cannot renew it", *describe_hold(hold)])
