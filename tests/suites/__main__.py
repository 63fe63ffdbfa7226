"""Runs one long suite at full size, or lists the suites. This is `make suite`."""

import os
import shlex
import signal
import subprocess
import sys

import click

from tests.suites.catalog import SUITES

BY_NAME = {suite.name: suite for suite in SUITES if suite.target == "suite"}


def run(command: list[str], environment: dict[str, str]) -> None:
    """Runs a command, and exits if it fails. Ctrl-C reaches the command, which gets the time to stop its servers."""
    previous = signal.signal(signal.SIGINT, lambda *_: None)
    try:
        code = subprocess.run(command, env=os.environ | environment).returncode
    finally:
        signal.signal(signal.SIGINT, previous)
    if code:
        sys.exit(code if code > 0 else 128 - code)


@click.command(context_settings={"ignore_unknown_options": True, "help_option_names": []})
@click.argument("name")
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def main(name: str, arguments: tuple[str, ...]) -> None:
    if not name:
        click.echo("Run a suite with `make suite NAME=fuzz`. ARGS=--help shows its options.\n")
        for suite in BY_NAME.values():
            click.echo(f"  {suite.name:<22}{suite.minutes:>3g} min  {suite.purpose}")
        return
    if name not in BY_NAME:
        raise click.ClickException(f"there is no suite named {name}; `make suite` lists them")
    suite = BY_NAME[name]
    if suite.needs and "--help" not in arguments:
        run(["make", "--no-print-directory", "--silent", *suite.needs], {})
    variable, _, value = suite.setting.partition("=")
    for command in suite.commands:
        run([sys.executable, "-m", *shlex.split(command), *arguments], {variable: value} if variable else {})


if __name__ == "__main__":
    main()
