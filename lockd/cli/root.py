"""Defines the top-level `lockd` command, and turns errors into messages and exit codes."""

import errno
import io
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import Any

import click

import lockd
from lockd import build_info
from lockd.cli import exits
from lockd.cli.completion import shells
from lockd.cli.groups import LazyCommands, OrderedGroup
from lockd.cli.options import connection_help, help_rows
from lockd.cli.output.hints import ARGUMENTS
from lockd.cli.output.terminal import discard_output, print_stderr, write_stderr
from lockd.cli.usage_errors import explain_usage_error
from lockd.cli.workflows.services import address_option
from lockd.escape import escaped

SECTIONS = {
    "Run jobs": {
        "run": "commands.run",
        "cron": "commands.cron",
        "runs": "commands.runs",
    },
    "Take and release locks": {
        "lock": "commands.locks",
        "renew": "commands.renew",
        "unlock": "commands.locks",
        "convert": "commands.convert",
        "wait": "commands.queries",
    },
    "Inspect locks": {
        "list": "commands.queries",
        "info": "commands.queries",
        "explain": "commands.explain",
        "history": "commands.history",
        "report": "commands.report",
        "watch": "commands.watch",
    },
    "Manage other users' locks": {
        "ask": "commands.ask",
        "break": "commands.locks",
        "freeze": "commands.freeze",
        "thaw": "commands.freeze",
        "slots": "commands.slots",
    },
    "Hand over databases and react to events": {
        "handover": "workflows.handover",
        "event": "workflows.event",
    },
    "Operate a cluster": {
        "serve": "commands.serve",
        "status": "commands.status",
        "doctor": "commands.doctor",
        "member": "commands.member",
        "transfer": "commands.transfer",
    },
    "Back up and recover": {
        "backup": "commands.backup",
        "restore": "commands.backup",
        "grace": "commands.grace",
        "resolve": "commands.resolve",
    },
    "Control access": {
        "certs": "commands.certs",
        "token": "commands.token",
        "quota": "commands.quota",
    },
    "Get help": {
        "help": "commands.help",
        "completion": "commands.completion",
    },
}
"""Groups the commands by task, under the headings of the help."""

COMMANDS = {name: module for commands in SECTIONS.values() for name, module in commands.items()}
"""Maps each command, in the order of the help, to the module in `lockd.cli` that defines `NAME_command`."""

_SECRET_VALUES = {"--password": re.compile("[^-].*"), "--token": re.compile(r"(?!-|\d+$).{16,}")}
"""Users pass secrets to these options from habit. An access token is long, and is not a number like a fencing token."""
_MAY_HAVE_SECRET = re.compile("@|pass|pwd|--token", re.IGNORECASE)


class Root(OrderedGroup):
    """The top-level command group. It reports every error that a user can cause as a message, never a traceback."""

    def main(self, args: Sequence[str] | None = None, *rest: Any, **extra: Any) -> Any:
        if shells.VARIABLE in os.environ:
            shells.register()
        typed = list(sys.argv[1:] if args is None else args)
        extra |= {"standalone_mode": False, "prog_name": extra.get("prog_name") or "lockd"}
        extra["complete_var"] = shells.VARIABLE
        if isinstance(sys.stdout, io.TextIOWrapper):
            sys.stdout.reconfigure(errors="backslashreplace")  # Lock names may not fit the terminal's encoding.
        mask = _masker(typed)
        try:
            result = super().main(args, *rest, **extra)
        except click.UsageError as error:
            print_stderr(f"lockd: {mask(explain_usage_error(error, typed, self))}")
            sys.exit(exits.USAGE)
        except exits.Failure as error:
            print_stderr(f"lockd: {mask(error.message)}")
            sys.exit(error.code)
        except click.ClickException as error:  # click could not open a file.
            write_stderr(error.show)
            sys.exit(exits.IO)
        except click.Abort as abort:
            signal.signal(signal.SIGINT, signal.SIG_IGN)  # A second Ctrl-C must not interrupt the exit.
            print_stderr("lockd: interrupted")
            if typed[:1] == ["run"] and type(abort.__context__) is KeyboardInterrupt:
                exits.die_of_sigint()
            sys.exit(exits.INTERRUPTED)
        sys.exit(result if isinstance(result, int) else 0)

    def make_context(self, info_name: str | None, args: list[str], *rest: Any, **extra: Any) -> click.Context:
        typed = list(args)
        with _handling_interrupts():
            context = super().make_context(info_name, args, *rest, **extra)
        context.meta[ARGUMENTS] = typed
        return context

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for heading, names in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self.commands[name].get_short_help_str()) for name in names])

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Connection options (after the command)"):
            formatter.write_dl(connection_help(ctx))
        with formatter.section("Connection option of handover and event"):
            formatter.write_dl(help_rows(ctx, address_option))
        with formatter.section("Durations"):
            formatter.write_text("A DURATION is a number of seconds, or has units: 90, 500ms, 5m, 1h30m, 2d.")
        with formatter.section("Exit codes"):
            formatter.write_dl([(f"{code:>3}", meaning) for code, meaning in exits.MEANINGS.items()])
        with formatter.section("Compatibility with other systems"):
            formatter.write_text(
                "Programs written for the Go lockd, Ensembl's lock service, distributed_lock or tooz can use lockd. "
                "They need no command here: see the manual's page on migrating."
            )

    def invoke(self, ctx: click.Context) -> Any:
        with _handling_interrupts():
            return super().invoke(ctx)


def _masker(typed: Sequence[str]) -> Callable[[str], str]:
    """Returns a function that masks the secrets of these arguments in a message, which may end up in a log.

    Without any, it changes nothing, because a lock's name followed by an owner can look like a password.
    """
    if not any(map(_MAY_HAVE_SECRET.search, typed)):
        return str
    from lockd.passwords import MASK  # Most commands start faster without these.
    from lockd.workflows.passwords import has_password, mask_passwords

    pairs = [*pairwise(typed), *(word.partition("=")[::2] for word in typed)]
    secrets = [value for option, value in pairs if option in _SECRET_VALUES and _SECRET_VALUES[option].match(value)]
    if not secrets and not has_password(typed):
        return str

    def mask(text: str) -> str:
        for secret in secrets:
            text = re.sub(rf"(?<![\w-]){re.escape(secret)}(?![\w-])", MASK, text)
        return str(mask_passwords(text))

    return mask


@contextmanager
def _handling_interrupts() -> Iterator[None]:
    """Handles I/O errors and Ctrl-C before click does.

    click would exit with 1 on a broken pipe, and would write to stderr even if stderr is no longer writable.
    """
    try:
        yield
    except OSError as error:
        if error.errno != errno.EPIPE:  # A reader such as `head` may close the pipe on purpose.
            print_stderr(f"lockd: {escaped(str(error))}")
        discard_output(sys.stdout)
        sys.exit(exits.IO)
    except KeyboardInterrupt:
        print_stderr("")
        raise click.Abort from None


def _print_version(ctx: click.Context, _option: click.Parameter, is_given: bool) -> None:
    """Prints the version as the second word, where scripts look for it, and then the commit if that is known."""
    if is_given and not ctx.resilient_parsing:
        commit = build_info.commit()
        click.echo(f"lockd {lockd.__version__}" + (f" (commit {commit})" if commit else ""))
        ctx.exit()


@click.group(cls=Root, commands=LazyCommands(COMMANDS), context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the version and the commit, and exit.",
)
def main() -> None:
    """lockd is a distributed lock service. This command runs its nodes and is also its client.

    \b
    lockd serve                             start a node on 127.0.0.1:2080
    lockd run nightly-report -- make all    run a command under a lock
    lockd lock nightly-report --ttl 5m      acquire a lock and print its token
    lockd explain nightly-report            show who holds it, and how to free it
    lockd unlock nightly-report --token 17  release it
    lockd help COMMAND                      show details and examples
    """
