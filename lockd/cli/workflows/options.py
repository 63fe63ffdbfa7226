"""Defines the options of `serve` and `worker` that both workflow services share, and starts those processes."""

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import click

from lockd.cli import exits
from lockd.cli.options import Decorator, combined, log_options
from lockd.cli.workflows.services import Service
from lockd.escape import escaped
from lockd.workflows.passwords import has_password, mask_passwords

if TYPE_CHECKING:
    from lockd.logs.setup import Format, Level
    from lockd.workflows.serving.main import Kind

server_options = combined(
    click.option(
        "--config",
        type=click.Path(path_type=Path),
        metavar="FILE",
        help="YAML settings file. --settings prints a template.",
    ),
    click.option(
        "--set",
        "given",
        multiple=True,
        metavar="NAME=VALUE",
        help="Override a setting of the environment or the file. Repeatable.",
    ),
    click.option("--data-dir", type=click.Path(path_type=Path), metavar="DIR", help="Directory for the state."),
    click.option("--settings", is_flag=True, help="Print a YAML template of all settings, and exit."),
    log_options,
)
"""Adds the options of `serve` and `worker`. The command passes their values on to `run()`."""


def listen_options(service: Service) -> Decorator:
    """Adds the options for the addresses on which a workflow service listens."""
    return combined(
        click.option("--listen", "grpc_listen", metavar="HOST:PORT", help=f"gRPC address. Default: {service.default}."),
        click.option(
            "--http",
            "http_listen",
            metavar="HOST:PORT",
            help="HTTP address, for the web pages and the REST API. Default: the gRPC port plus 1.",
        ),
    )


def run(
    kind: Kind,
    command: Literal["serve", "worker"],
    config: Path | None,
    given: tuple[str, ...],
    data_dir: Path | None,
    settings: bool,
    log_level: Level,
    log_format: Format,
    **addresses: str | None,
) -> None:
    """Runs the server or a worker (`command`) of the service `kind`, and exits with its exit code.

    With `settings`, it prints a template of the settings instead. `addresses` has the values of `listen_options()`.
    """
    if not settings:
        from lockd.logs.setup import configure_logging

        configure_logging(log_level, log_format, redact=mask_passwords)
        os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    options = dict(map(_parse_setting, given)) | {name: value for name, value in addresses.items() if value}
    try:
        from lockd.workflows.serving import main
    except ModuleNotFoundError as error:
        if (error.name or "").startswith("lockd"):
            raise
        from lockd_client._config.extras import install

        problem = f"this command requires the packages of the workflows extra ({error.name} is missing)"
        exits.fail(f"{problem}:\n  {install('workflows')}", exits.CONFIG)
    if settings:
        for name, help in main.names(kind).items():
            click.echo(f"# {help}\n#{name}:\n")
        return
    start = main.serve if command == "serve" else main.worker
    sys.exit(start(kind, config, options, data_dir))


def _parse_setting(text: str) -> tuple[str, str]:
    """Splits the argument of --set into a setting's name and its value."""
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.UsageError(f"--set requires NAME=VALUE, not {escaped(mask_passwords(text))}")
    if has_password(value):
        exits.fail(
            f"--set {escaped(name)} contains a password, which other users could read in the process list. "
            f"Put it in the environment ({escaped(name.upper())}) or in --config FILE",
            exits.CONFIG,
        )
    return name.lower().replace("-", "_"), value
