"""Implements `lockd token`, which creates, lists and revokes access tokens."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from lockd.cli import exits
from lockd.cli.connect import Cluster, connected
from lockd.cli.groups import OrderedGroup
from lockd.cli.options import (
    cluster_options,
    output_option,
    yes_option,
)
from lockd.cli.output import terminal
from lockd.cli.output.hints import command_line, note_wildcard, see
from lockd.cli.output.terminal import print_json, print_stderr
from lockd.cli.output.text import aligned, shell_word
from lockd.cli.params import TEXT
from lockd.escape import escaped

if TYPE_CHECKING:
    from lockd_client import AccessToken, LockdClient, NewToken

_HEADINGS = ("ID", "NAME", "ROLE", "PREFIXES", "CREATED BY")
_FLEXIBLE = ("PREFIXES", "NAME", "CREATED BY")
_ALL_NAMES = "(all names)"
_ID_MAX = 2**63 - 1


class _Id(click.IntRange):
    """Parses an access token's ID. Users often pass its name instead, but several tokens can share a name."""

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            number = int(value)
        except ValueError:
            self.fail(f"'{escaped(str(value))}' is not a number; `lockd token list` shows the IDs", param, ctx)
        return super().convert(number, param, ctx)


_ID = _Id(min=1, max=_ID_MAX)


@click.group("token", cls=OrderedGroup, short_help="Create, list and revoke access tokens.")
def token_command() -> None:
    """Create, list and revoke access tokens, with which clients authenticate.

    These commands require an unrestricted admin token.

    \b
    lockd token create ci --role lock --prefix ci/ --out ci.token
    lockd token list
    lockd token revoke 3
    """


@token_command.command("create", short_help="Create an access token.")
@click.argument("name", type=TEXT)
@click.option(
    "--role",
    type=click.Choice(["read", "lock", "admin"]),
    required=True,
    help="read can inspect locks, lock can also acquire them, and admin can also break them.",
)
@click.option(
    "--prefix",
    "prefixes",
    multiple=True,
    type=TEXT,
    metavar="PREFIX",
    help="Restrict the token to lock names with this prefix. Repeatable. Default: all names.",
)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write the secret to this new file, which only you can read, instead of printing it.",
)
@cluster_options
def create_command(name: str, role: str, prefixes: tuple[str, ...], out: Path | None, cluster: Cluster) -> None:
    """Create an access token for the identity NAME, and print its secret.

    The secret is shown only once, because the cluster stores only its hash. The secret goes to stdout, and the token's
    ID to stderr. Tokens with the same NAME share one identity, so you can rotate a token without downtime.

    \b
    Examples:
      lockd token create ci --role lock --prefix ci/ --out ci.token
      LOCKD_TOKEN=$(lockd token create ann --role read) lockd list
    """
    from lockd_client import OutcomeUnknown

    for prefix in prefixes:
        note_wildcard(prefix)
    with _destination(out) as write, connected(cluster) as client:
        try:
            made = client.create_token(name, role, prefixes)
        except OutcomeUnknown as error:
            exits.fail(
                f"a token may have been created, but its secret was not received; {see('token list')}, and revoke it: "
                f"{escaped(error.last_error)}",
                exits.TEMPFAIL,
            )
        try:
            write(made.secret)
        except OSError, KeyboardInterrupt:
            click.echo(
                f"lockd: token {made.id} was created, but its secret could not be written. To revoke it:\n"
                f"{command_line('token revoke', str(made.id))}",
                err=True,
            )
            raise
    print_stderr(_how_to_use(made, out))


@token_command.command("list", short_help="List access tokens.")
@output_option
@cluster_options
def list_command(output: str, cluster: Cluster) -> None:
    """List the access tokens that `lockd token create` made, without their secrets. Tokens that are declared in
    cluster.yml are not included.
    """
    with connected(cluster) as client:
        tokens = client.list_tokens()
    if output == "json":
        print_json({"tokens": tokens})
    elif tokens:
        terminal.print_table(_HEADINGS, map(_row, tokens), flexible=_FLEXIBLE)
    else:
        print_stderr("no access tokens have been created")


@token_command.command("revoke", short_help="Revoke an access token.")
@click.argument("id", type=_ID)
@yes_option
@cluster_options
def revoke_command(id: int, yes: bool, cluster: Cluster) -> None:
    """Revoke the access token with this ID, on all nodes. `lockd token list` shows the IDs.

    The command shows the token and asks for confirmation. In a script, pass --yes. If there is no such token, or if you
    decline, nothing changes and the exit code is 1.

    Locks acquired with the token stay held until their leases expire. Use `lockd break` to release them sooner.

    \b
    Example:
      lockd token revoke 3
    """
    with connected(cluster) as client:
        if not yes:
            _confirm_revocation(client, id)
        if not client.revoke_token(id):
            exits.fail(_not_found(id), exits.ANSWER_IS_NO)


class _SecretWriter:
    """Writes a new token's secret to a file descriptor, or to stdout, and remembers whether that succeeded."""

    def __init__(self, descriptor: int | None) -> None:
        self._descriptor = descriptor
        self.is_written = False

    def __call__(self, secret: str) -> None:
        if self._descriptor is None:
            click.echo(secret)
        else:
            with os.fdopen(os.dup(self._descriptor), "w") as file:
                file.write(f"{secret}\n")
                file.flush()
                os.fsync(file.fileno())
        self.is_written = True


@contextmanager
def _destination(out: Path | None) -> Iterator[_SecretWriter]:
    """Yields a writer for the secret of a new access token.

    The --out file is created before the token, so that no token is created whose secret cannot be stored. The file is
    removed again if no secret is written.
    """
    if out is None:
        yield _SecretWriter(None)
        return
    try:
        descriptor = os.open(out, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        exits.fail(f"--out: {escaped(str(out))}: {error.strerror}; nothing was changed", exits.IO)
    secret = _SecretWriter(descriptor)
    try:
        yield secret
    finally:
        os.close(descriptor)
        if not secret.is_written:
            out.unlink(missing_ok=True)


def _how_to_use(made: NewToken, out: Path | None) -> str:
    names = ", ".join(map(escaped, made.prefixes)) or "all names"
    created = f"created token {made.id} for {escaped(made.name)} (role {made.role}, {names})"
    if out is None:
        return f"{created}. To use it, set LOCKD_TOKEN to the secret, which is not shown again."
    return f"{created}. To use it:\nexport LOCKD_TOKEN_FILE={shell_word(str(out.absolute()))}"


def _row(token: AccessToken) -> tuple[str, ...]:
    return (
        str(token.id),
        escaped(token.name),
        token.role or "?",
        ", ".join(map(escaped, token.prefixes)) or _ALL_NAMES,
        escaped(token.created_by),
    )


def _not_found(id: int) -> str:
    return f"there is no token {id}; {see('token list')}"


def _confirm_revocation(client: LockdClient, id: int) -> None:
    """Shows an access token, and exits unless the user confirms that it should be revoked."""
    token = next((token for token in client.list_tokens() if token.id == id), None)
    if token is None:
        exits.fail(_not_found(id), exits.ANSWER_IS_NO)
    for line in aligned(_HEADINGS, [_row(token)]):
        print_stderr(line)
    terminal.confirm(f"Revoke the token of {escaped(token.name)}?")
