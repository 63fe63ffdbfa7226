"""lock, unlock and break."""

import math
import sys
from contextlib import nullcontext
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.filters import without_process
from lockd.cli.options import (
    cluster_options,
    output_option,
    yes_option,
)
from lockd.cli.output.hints import (
    WHY,
    break_line,
    command_line,
    note_wildcard,
    same_with,
    timeout_looks_like_wait,
    timeout_note,
    unlock_line,
)
from lockd.cli.output.locks import all_json, as_json, held_line, in_the_way, info_json, is_free
from lockd.cli.output.terminal import confirm, is_terminal, say
from lockd.cli.output.text import duration, since
from lockd.cli.output.wait_status import told
from lockd.cli.params import DURATION, NAME, TEXT, TOKEN, WAIT
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import Holder, Lock, LockdClient, LockInfo, UnlockAnswer

HOLDERS_LOOKED_AT = 1000  # the most that a node answers


@dataclass(slots=True)
class Attempt:
    """At taking locks. token: 0 until it has succeeded. ways: what is in its way; None where that is not known. access:
    the options that lead to the cluster, for commands to type. On a terminal it says for whom it waits.
    """

    names: tuple[str, ...]
    mode: str
    ttl: float
    wait: float
    token: int = 0
    remaining: float = 0.0
    ways: "tuple[LockInfo, ...] | None" = None

    def make(self, client: "LockdClient", lock: "Lock") -> None:
        from lockd_client import LockdError

        bound = -1 if self.wait in (0, math.inf) else self.wait
        tells = self.wait > 0 and is_terminal(sys.stderr)
        with told(client, lock, self.names) if tells else nullcontext():
            acquired = lock.acquire(blocking=self.wait > 0, timeout=bound)
        if acquired:
            self.token = lock.token
            self.remaining = lock.remaining() if self.ttl else 0.0
            return
        try:
            infos = [client.get(name) for name in self.names]
        except LockdError:
            return  # the answer is no, all the same
        self.ways = tuple(info for info in infos if not is_free(info))

    def show(self, output: str) -> None:
        if output == "json":
            click.echo(as_json(self._json()))
        elif self.token:
            click.echo(str(self.token))

    def refusal(self) -> str:
        what = self._what
        if self.ways == ():
            return f"{what}: somebody was in the way, and is not any more; try again"
        lines = [line for info in self.ways or () for line in in_the_way(info)]
        return "\n".join(lines) or f"{what} was not acquired"

    def how_to_undo(self) -> str:
        """For somebody who did not get the token."""
        return (
            f"lockd: {self._what} is held, and its token could not be printed. To release it:\n"
            f"{unlock_line(self.names[0], self.token)}"
        )

    def how_to_give_back(self) -> str:
        """For somebody at a terminal who has just got it."""
        until = f"for {duration(self.ttl)}, until {since(-self.remaining)}" if self.ttl else "until it is unlocked"
        return f"You hold {self._what} {until}. To give it back:\n{unlock_line(self.names[0], self.token)}"

    def what_next(self) -> str:
        """For somebody at a terminal who did not get it."""
        own = without_process()
        yours = [hold for info in self.ways or () for hold in info.holders if hold.owner == own]
        if yours:
            return "\n".join(_how_to_free(yours[0], "unlock"))
        return "" if self.wait else f"To wait for your turn:\n{same_with('--wait', 'forever')}"

    @property
    def _what(self) -> str:
        return escaped(", ".join(self.names))

    def _json(self) -> dict[str, object]:
        return {
            "names": self.names,
            "mode": self.mode,
            "acquired": self.token > 0,
            "outcome": "GRANTED" if self.token else "TIMED_OUT" if self.wait else "HELD_BY_OTHER",
            "token": self.token,
            "ttl": self.ttl,
            "lease_remaining": self.remaining,
            "in_the_way": [info_json(info) for info in self.ways or ()],
        }


@click.command("lock", short_help="Take a lock, or several at once, and leave it held.")
@click.argument("names", metavar="NAME...", nargs=-1, required=True, type=NAME)
@click.option("-s", "--shared", is_flag=True, help="Hold it beside others who hold it shared.")
@click.option(
    "-w",
    "--wait",
    type=WAIT,
    default=0.0,
    help="How long to wait in line, or `forever`. Default: not at all.",
)
@click.option("-n", "--no-wait", is_flag=True, help="Answer at once, as without --wait.")
@click.option(
    "--ttl",
    type=DURATION,
    default=0.0,
    help="How long the lock is held at most. Default: until it is unlocked.",
)
@click.option(
    "--lock-delay",
    type=DURATION,
    default=0.0,
    help="If the lock ends by its ttl or is broken, nobody gets it for so long, at most 60. Default: 0.",
)
@click.option("--reason", type=TEXT, default="", help="Why you take the lock. Others read it while they wait.")
@click.option("--owner", type=TEXT, help="Who holds the lock, for others to read. Default: user@host.")
@output_option
@cluster_options
def lock_command(
    names: tuple[str, ...],
    shared: bool,
    wait: float,
    no_wait: bool,
    ttl: float,
    lock_delay: float,
    reason: str,
    owner: str | None,
    output: str,
    cluster: Cluster,
    timeout: float,
) -> None:
    """Take the lock NAME, leave it held, and print the token that unlocks it.

    Several names are taken together or not at all, with one token. If somebody else holds the lock, the exit code is 1,
    and stderr says who, since when and why. Nothing renews the lock: with a --ttl it ends when that has passed. To hold
    it while a program runs, use `lockd run`.

    \b
    Examples:
      token=$(lockd lock nightly-report --ttl 300 --reason "night run")
      lockd lock db/main --wait 60 --reason "migration 17"
      lockd lock disk/1 disk/2 --shared --wait forever
    """
    if no_wait and wait:
        raise click.UsageError("--no-wait and --wait exclude each other.")
    attempt = Attempt(names, "SHARED" if shared else "EXCLUSIVE", ttl, wait)
    try:
        with connected(cluster, timeout) as client:
            wanted = [(name, shared) for name in names]
            owner = without_process() if owner is None else owner
            lock = client.lock_all(wanted, ttl, auto_renew=False, owner=owner, reason=reason, lock_delay=lock_delay)
            attempt.make(client, lock)
        attempt.show(output)
    except (OSError, KeyboardInterrupt):
        if attempt.token:
            click.echo(attempt.how_to_undo(), err=True)
        raise
    reads = is_terminal(sys.stderr)
    if not attempt.token:
        more = attempt.what_next() if reads else ""
        if timeout_looks_like_wait():
            more = timeout_note(timeout)
        exits.fail(f"{attempt.refusal()}\n{more}".rstrip(), exits.ANSWER_IS_NO)
    if reads:
        say(attempt.how_to_give_back())


@click.command("unlock", short_help="Release what `lockd lock` took.")
@click.argument("name", type=NAME)
@click.option("--token", type=TOKEN, metavar="TOKEN", help="What `lockd lock` printed.")
@output_option
@cluster_options
def unlock_command(name: str, token: int | None, output: str, cluster: Cluster, timeout: float) -> None:
    """Release the lock NAME, and the locks that were taken together with it.

    If the token does not hold the lock, nothing is changed and the exit code is 1. Without --token nothing is changed
    either: stderr then says who holds the lock, and the complete command that releases it.

    \b
    Example:
      lockd unlock nightly-report --token 17
    """
    with connected(cluster, timeout) as client:
        if token is None:
            exits.fail(_which_hold("unlock", name, _seen(client, name)), exits.USAGE)
        answer = client.unlock(token, name=name)
    _show_freed(name, token, answer, output)


def _seen(client: "LockdClient", name: str) -> "LockInfo":
    """Who may not look at a lock, any more perhaps, may still release what they hold."""
    from lockd_client import PermissionDenied

    try:
        return client.get(name)
    except PermissionDenied as error:
        what = f"{escaped(error.last_error)}. If you hold it, its token releases it all the same:"
        exits.fail(f"{what}\n{command_line('unlock', name, '--token TOKEN')}", exits.NOPERM)


@click.command("break", short_help="Take a lock away from whoever holds it.")
@click.argument("name", type=NAME)
@click.option(
    "--token", type=TOKEN, metavar="TOKEN", help="The token of the hold. Without it you are told which it is."
)
@click.option("--reason", type=TEXT, default="", help="Why you take the lock away. Watchers and the audit log get it.")
@click.option("--owner", type=TEXT, help="Who takes the lock away. Default: user@host.")
@yes_option
@output_option
@cluster_options
def break_command(
    name: str,
    token: int | None,
    reason: str,
    owner: str | None,
    yes: bool,
    output: str,
    cluster: Cluster,
    timeout: float,
) -> None:
    """Take the lock NAME away from its holder. The holder is not asked, and may go on working.

    The command shows who holds the lock, and asks you first. Where there is no terminal to ask on, give --yes. The
    locks that were taken together with NAME are freed too. If the token does not hold the lock, or if you say no,
    nothing is changed and the exit code is 1. Without --token you read the complete command to type.

    \b
    Example:
      lockd break db/main --token 17 --reason "host web3 is gone"
    """
    may_ask = is_terminal(sys.stdin)
    with connected(cluster, timeout) as client:
        info = client.get(name, limit=HOLDERS_LOOKED_AT)
        if token is None:
            exits.fail(_which_hold("break", name, info, reason), exits.USAGE)
        hold = next((holder for holder in info.holders if holder.token == token), None)
        if hold is None:
            exits.fail(_not_its_token(name, token, info.holders), exits.ANSWER_IS_NO)
        if not reason.strip() and not may_ask:
            exits.fail("--reason is missing: say why you take the lock away, for those who read it later", exits.USAGE)
        click.echo(held_line(hold), err=True)
        if not reason.strip() or (reason == WHY and may_ask):
            reason = click.prompt("Why do you take it away? Others will read this", err=True)
        if not yes:
            what = f"its {hold.names} locks" if hold.names > 1 else "it"
            confirm(f"Take {what} away from {escaped(hold.owner)}?")
        answer = client.break_hold(token, reason=reason, owner=without_process() if owner is None else owner)
    _show_freed(name, token, answer, output)


def _show_freed(name: str, token: int, answer: "UnlockAnswer", output: str) -> None:
    if output == "json":
        content = {
            "name": name,
            "token": token,
            "released": answer.released,
            "outcome": answer.outcome,
            "holders": all_json(answer.holders),
        }
        click.echo(as_json(content))
    if not answer.released:
        exits.fail(_not_its_token(name, token, answer.holders), exits.ANSWER_IS_NO)


def _not_its_token(name: str, token: int, holders: "tuple[Holder, ...]") -> str:
    return "\n".join([f"token {token} does not hold {escaped(name)}", *map(held_line, holders)])


def _which_hold(verb: str, name: str, info: "LockInfo", reason: str = "") -> str:
    """For somebody who named no token."""
    if not info.holders:
        note_wildcard(name, "list")
        return f"{verb} requires --token. Besides, {escaped(name)} is not held, so there is nothing to {verb}"
    return "\n".join(line for each in info.holders for line in (held_line(each), *_how_to_free(each, verb, reason)))


def _how_to_free(holder: "Holder", verb: str, reason: str = "") -> list[str]:
    """The complete command to type."""
    if verb == "unlock" and holder.owner == without_process():
        return ["To give it back:", unlock_line(holder.name, holder.token)]
    return [
        f"To take it away from {escaped(holder.owner)}:",
        break_line(holder.name, holder.token, reason or WHY),
    ]
