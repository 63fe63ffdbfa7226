"""Defines the options that several commands share."""

from collections.abc import Callable, Sequence
from dataclasses import fields
from functools import partial, wraps
from pathlib import Path
from typing import Any

import click

from lockd.cli.completion import candidates
from lockd.cli.connect import TIMEOUT_S, Cluster
from lockd.cli.output.hints import LAST_MAX
from lockd.cli.params import DURATION, DurationRange

type Command = Callable[..., Any]
type Decorator = Callable[[Command], Command]

FORMATS = ("auto", "json", "text")  # A copy from lockd.logs.setup, which would load structlog for every command.
LEVELS = ("debug", "info", "warning", "error")


def combined(*options: Decorator) -> Decorator:
    """Returns a decorator that adds all the given options, in this order."""

    def decorate(command: Command) -> Command:
        for option in reversed(options):
            command = option(command)
        return command

    return decorate


def grouped(argument: str, kind: type[Any], options: Sequence[Decorator], **fixed: object) -> Decorator:
    """Returns a decorator that adds options, and passes their values to the command as one dataclass of type `kind`."""

    def decorate(command: Command) -> Command:
        @wraps(command)
        def with_group(**values: object) -> object:
            group = {field.name: values.pop(field.name) for field in fields(kind) if field.name in values}
            return command(**{argument: kind(**group, **fixed)}, **values)

        return combined(*options)(with_group)

    return decorate


output_option = click.option(
    "-o",
    "--output",
    type=click.Choice(["text", "json"]),
    default="text",
    help="Output format. Default: text.",
)

yes_option = click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")

follow_option = click.option("-f", "--follow", is_flag=True, help="Show progress until the work has finished.")

last_option = click.option(
    "-n",
    "--last",
    "limit",
    type=click.IntRange(1, LAST_MAX),
    default=20,
    metavar="N",
    help="Show at most N entries. Default: 20.",
)

node_options = combined(
    click.option("--cluster", type=click.Path(path_type=Path), metavar="FILE", help="Cluster file. Default: one node."),
    click.option("--id", type=int, metavar="N", help="This node's ID. Default: LOCKD_ID, else found by address."),
    click.option("--data-dir", type=click.Path(path_type=Path), metavar="DIR", help="The node's data directory."),
)

lock_delay_option = click.option(
    "--lock-delay",
    type=DURATION,
    default=0.0,
    help="If the lock expires or is broken, block new holders for this long, up to 60s. Default: 0.",
)

log_options = combined(
    click.option("--log-level", type=click.Choice(LEVELS), default="info", help="Default: info."),
    click.option(
        "--log-format",
        type=click.Choice(FORMATS),
        default="auto",
        help="Default: auto, which is text on a terminal and JSON lines elsewhere.",
    ),
)


# ---- connection options


class ConnectionOption(click.Option):
    """An option that says how to reach the cluster, such as --endpoint or --cacert.

    Many commands share these options, so their help refers to `lockd help` instead of listing them.
    """

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        if ctx.parent is None:
            return super().get_help_record(ctx)
        if self.name in ("endpoints", "address"):
            return "[connection options]", f"{self.opts[0]} and others; see `lockd help`."
        return None


_option = partial(click.option, cls=ConnectionOption)


def _file_option(name: str, help: str) -> Decorator:
    return _option(name, type=click.Path(path_type=Path), metavar="FILE", help=help)


def timeout_option(default: float = TIMEOUT_S, help: str = "How long to keep trying to get a response.") -> Decorator:
    return click.option(
        "--timeout",
        cls=ConnectionOption if default == TIMEOUT_S else click.Option,
        type=DurationRange(allows_zero=False),
        default=default,
        help=f"{help} Default: {default:g}s.",
    )


_ADDRESS_OPTIONS = (
    _option(
        "--endpoint",
        "endpoints",
        multiple=True,
        metavar="HOST:PORT",
        shell_complete=candidates.endpoints,
        help="Address of a node. Repeatable. Default: 127.0.0.1:2080. [env: LOCKD_ENDPOINTS]",
    ),
    _file_option(
        "--cluster", "Read the addresses, the CA certificate and an admin's access token from this cluster.yml."
    ),
)

_CERTIFICATE_OPTIONS = (
    _file_option("--cert", "Client certificate file (PEM). [env: LOCKD_CERT]"),
    _file_option("--key", "Private key of the client certificate (PEM). [env: LOCKD_KEY]"),
)

SECURITY_OPTIONS = (
    _file_option("--cacert", "CA certificate file (PEM). Enables TLS. [env: LOCKD_CACERT]"),
    _file_option("--token-file", "File that contains your access token. [env: LOCKD_TOKEN_FILE, or LOCKD_TOKEN]"),
    _option(
        "--insecure",
        is_flag=True,
        help="Allow sending the access token to other hosts without TLS. Off by default. [env: LOCKD_INSECURE]",
    ),
)

cluster_options_without_timeout = grouped(
    "cluster", Cluster, (*_ADDRESS_OPTIONS, *SECURITY_OPTIONS, *_CERTIFICATE_OPTIONS)
)
"""Adds the options for connecting to a cluster. They, and any `timeout_option()`, become the argument `cluster`."""

cluster_options = combined(timeout_option(), cluster_options_without_timeout)


def connection_help(root: click.Context) -> list[tuple[str, str]]:
    """Returns the rows that describe the connection options in `lockd help`."""
    return help_rows(root, *_ADDRESS_OPTIONS, *SECURITY_OPTIONS, *_CERTIFICATE_OPTIONS, timeout_option())


def help_rows(root: click.Context, *options: Decorator) -> list[tuple[str, str]]:
    """Returns the rows that describe options which the top-level command itself does not take."""
    command = click.command()(combined(*options)(lambda: None))
    return [record for option in command.params if (record := option.get_help_record(root))]
