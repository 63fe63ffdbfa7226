"""Connects a command to the cluster, and turns the client's errors into messages and exit codes."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

import click

from lockd.cli import exits
from lockd.cli.diagnosis.cluster_ids import client_warnings_shown, warn_if_cluster_changed
from lockd.cli.imports import import_quickly
from lockd.cli.output.hints import arguments_of, explain_range, is_given, see
from lockd.escape import escaped
from lockd.wording import no_quorum

if TYPE_CHECKING:
    from lockd_client import LockdClient, LockdError


TIMEOUT_S = 10.0
PERMISSION_HINT = "use an access token that allows this (LOCKD_TOKEN, --token-file)"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cluster:
    """Contains the connection options that were given on the command line.

    For any that are missing, lockd_client falls back to the environment and to client.toml.
    """

    endpoints: tuple[str, ...] = ()
    cluster: Path | None = None
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    token_file: Path | None = None
    insecure: bool = False
    timeout: float = TIMEOUT_S

    def as_environment(self) -> dict[str, str]:
        """Returns the variables that have the same effect as these options. Exits if the --cluster file is invalid."""
        from_file = Cluster() if self.cluster is None else _read_cluster_file(self.cluster)
        variables = {}
        if endpoints := self.endpoints or from_file.endpoints:
            variables["LOCKD_ENDPOINTS"] = ",".join(endpoints)
        if token_file := self.token_file or from_file.token_file:
            variables |= {"LOCKD_TOKEN_FILE": str(token_file), "LOCKD_TOKEN": ""}
        if cacert := self.cacert or from_file.cacert:
            variables["LOCKD_CACERT"] = str(cacert)
        if self.cert or self.key:
            variables |= {"LOCKD_CERT": str(self.cert or ""), "LOCKD_KEY": str(self.key or "")}
        if self.insecure:
            variables["LOCKD_INSECURE"] = "1"
        return variables

    def client(self) -> LockdClient:
        """Creates a client, taking any missing options from the --cluster file. Exits if that file is invalid."""
        from lockd_client import LockdClient

        from_file = Cluster() if self.cluster is None else _read_cluster_file(self.cluster)
        client = LockdClient(
            endpoints=self.endpoints or from_file.endpoints or None,
            timeout=self.timeout,
            token_file=self.token_file or from_file.token_file,
            cacert=self.cacert or from_file.cacert,
            cert=self.cert,
            key=self.key,
            insecure=self.insecure,
        )
        client._transport.use_in_command()  # noqa: SLF001 - this is only for our own commands
        return client


@contextmanager
def connected(cluster: Cluster) -> Iterator[LockdClient]:
    """Yields a client for the cluster. If the block raises a client error, the command exits with a matching code."""
    import_quickly("lockd_client.client")
    import lockd_client as client

    try:
        with client_warnings_shown(), cluster.client() as connection:
            try:
                yield connection
            finally:
                warn_if_cluster_changed(connection)
    except client.LockdError as error:
        _fail(error)


def _fail(error: LockdError) -> NoReturn:
    """Exits with the message and the exit code for an error of the client."""
    import lockd_client as client

    unknown = "not authenticated; pass an access token (LOCKD_TOKEN, --token-file) or a certificate (--cert)"
    denied = f"permission denied; {PERMISSION_HINT}"
    outcomes: dict[type[client.LockdError], tuple[int, str]] = {
        client.Compacted: (
            exits.DATA,
            f"the events from that revision on are no longer kept; {see('list')}, then watch without --from",
        ),
        client.HoldBusy: (exits.ANSWER_IS_NO, "refused, and nothing was changed"),
        client.InvalidArgument: (exits.DATA, "refused, and nothing was changed"),
        client.LimitReached: (exits.UNAVAILABLE, "refused, and nothing was changed: a limit was reached"),
        client.OutcomeUnknown: (exits.TEMPFAIL, f"the outcome is unknown; {see('list')} before you retry"),
        client.PermissionDenied: (exits.NOPERM, f"refused, and nothing was changed: {denied}"),
        client.RequestTooOld: (
            exits.TEMPFAIL,
            "refused, and nothing was changed: the nodes' clocks disagree",
        ),
        client.Unauthenticated: (exits.NOPERM, f"refused, and nothing was changed: {unknown}"),
        client.Unavailable: (exits.UNAVAILABLE, f"nothing was changed; {see('status')}"),
        client.Unsupported: (exits.UNAVAILABLE, "nothing was changed, because a node is too old for this"),
    }
    if isinstance(error, client.ClusterMismatch):
        what = f"Nothing was changed: {see('doctor')}, and remove or repair the endpoints that do not belong"
        exits.fail(f"{escaped(error.last_error)}\n{what}", exits.UNAVAILABLE)
    code, what = outcomes.get(type(error), (exits.SOFTWARE, "the call failed on the node"))
    tried = f" (tried {', '.join(error.endpoints)})" if len(error.endpoints) > 1 else ""
    if isinstance(error, client.Unavailable) and error.reason not in ("NO_LEADER", "NODE_FULL"):
        what = f"no node answered, and {what}"
    message = f"{what}{tried}: {escaped(error.last_error)}"
    if error.reason == "QUOTA_REACHED":  # The node's message needs no additions.
        message = f"refused, and nothing was changed: {escaped(explanation(error))}"
    if isinstance(error, (client.OutcomeUnknown, client.Unavailable)):
        why = no_quorum(error.reachable, error.members)
        changed = f"Nothing was changed: {see('status')}" if code == exits.UNAVAILABLE else message
        message = f"{why}\n{changed}" if why else message
    if isinstance(error, client.InvalidArgument):
        message = _invalid_argument_message(error)
    exits.fail(message, code)


def explanation(error: LockdError) -> str:
    """Returns what a node has said about an error, without its address and the reason, or else the client's words."""
    from lockd_client._rpc.retry import last_failure

    return failure.details if (failure := last_failure(error)) else error.last_error


def _invalid_argument_message(rejection: LockdError) -> str:
    """Rewords the rejection of an argument in terms of the command line, rather than the fields of the protocol."""
    from lockd_client._arguments import argument_of
    from lockd_client._rpc.retry import detail_of

    context = click.get_current_context()
    field = detail_of(rejection).field or argument_of(rejection)
    problem = explanation(rejection).replace(field, _as_typed(field), 1)
    is_about_tls_key = not rejection.endpoints and field == "key"  # A node's `key` is the run's.
    if context.command.name == "run" and is_given("key") and is_about_tls_key:
        problem += ". --key is for TLS; to run a command once for each key, use --once KEY"
    explained = explain_range(arguments_of(context), rejection, command_name=context.command_path.partition(" ")[2])
    return explained or f"refused, and nothing was changed: {escaped(problem)}"


def _as_typed(field: str) -> str:
    """Returns what the user of the command line calls a field of the protocol."""
    if found := re.fullmatch(r"wants\[(\d+)\]\.name", field):
        return f"lock {int(found[1]) + 1}'s name"
    return {"wants": "the command", "owner": "--owner", "reason": "--reason", "heir": "--heir"}.get(field, field)


def _read_cluster_file(path: Path) -> Cluster:
    """Reads the endpoints, the CA certificate and an admin token file from a cluster.yml.

    Paths in that file are relative to its directory.
    """
    from lockd.config.cluster_file import parse, read_cluster
    from lockd.config.values import ConfigError

    try:
        config = parse(read_cluster(path), str(path))
    except ConfigError as error:
        exits.fail(escaped(str(error)), exits.CONFIG)
    tokens = config.auth.tokens if config.auth else ()
    files = [_relative_to(path, token.file) for token in tokens if token.role == "admin" and token.file is not None]
    return Cluster(
        endpoints=tuple(node.endpoint for node in config.nodes),
        cacert=None if config.tls is None else _relative_to(path, config.tls.ca),
        token_file=next((file for file in files if os.access(file, os.R_OK)), None),
    )


def _relative_to(path: Path, named: Path) -> Path:
    return path.parent / named.expanduser()
