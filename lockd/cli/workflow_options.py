"""Defines the options of `serve` and `worker` that both workflow services share, and starts those processes."""

import os
import sys
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from lockd.cli import exits
from lockd.cli.options import Command, Decorator, combined, log_options
from lockd.cli.workflow_client import Service
from lockd.escape import escaped
from lockd.workflows.passwords import has_password, mask_passwords

if TYPE_CHECKING:
    from lockd.logs import Format, Level

MISSING_PACKAGES = "this command requires extra packages: pip install 'lockd[workflows]'"

_options = combined(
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


def server_options(command: Command) -> Command:
    """Adds the options of `serve` and `worker`, and sets up logging.

    The command receives the settings from --set and from its own options as one dict, `options`.
    """

    @wraps(command)
    def gathered(
        config: Path | None,
        given: tuple[str, ...],
        data_dir: Path | None,
        settings: bool,
        log_level: "Level",
        log_format: "Format",
        **rest: Any,
    ) -> object:
        if not settings:
            _configure_logging(log_level, log_format)
        options = dict(map(_parse_setting, given)) | {
            name: value for name, value in rest.items() if value not in (None, "")
        }
        return command(config=config, options=options, data_dir=data_dir, settings=settings)

    return _options(gathered)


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
    kind: str, command: str, config: Path | None, options: dict[str, Any], data_dir: Path | None, settings: bool
) -> None:
    """Runs the server or a worker (`command`) of the service `kind`, and exits with its exit code.

    With `settings`, it prints a template of the settings instead.
    """
    try:
        from lockd.workflows.serving import main
    except ModuleNotFoundError as error:
        if (error.name or "").startswith("lockd"):
            raise
        exits.fail(f"{MISSING_PACKAGES} ({error.name} is missing)", exits.CONFIG)
    if settings:
        for name, help in main.names(kind).items():  # type: ignore[arg-type]  # kind is "handover" or "event"
            click.echo(f"# {help}\n#{name}:\n")
        return
    sys.exit(getattr(main, command)(kind, config, options, data_dir))


def _configure_logging(level: "Level", format: "Format") -> None:
    from lockd import logs

    logs.configure(level, format, redact=mask_passwords)
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")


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
