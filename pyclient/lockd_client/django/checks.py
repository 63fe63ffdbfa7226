"""Provides the deployment check that finds a command which would refuse to run, before cron first starts it."""

from contextlib import suppress
from importlib import import_module
from typing import Any

from django.core.checks import Error
from django.core.management import CommandError, get_commands

from lockd_client.django.clients import read_settings
from lockd_client.django.commands import LockedCommandMixin


def check_prefix(**_: object) -> list[Any]:
    """Returns an error for each command that needs the `PREFIX` of `settings.LOCKD`, if that is not set."""
    if "PREFIX" in read_settings():
        return []
    errors = []
    for name, app in get_commands().items():
        if command := _command_with_default_name(app, name):
            try:
                command.get_lock_name()
            except CommandError as error:
                errors.append(Error(str(error), obj=f"manage.py {name}", id="lockd.E001"))
    return errors


def _command_with_default_name(app: str, name: str) -> LockedCommandMixin | None:
    """Returns a command if the mixin names its lock. An override may choose a name from the arguments."""
    if app.startswith("django."):
        return None
    with suppress(Exception, SystemExit):  # A command that cannot be loaded must not hide the errors of the others.
        kind = import_module(f"{app}.management.commands.{name}").Command
        if kind.get_lock_name is LockedCommandMixin.get_lock_name and kind.execute is LockedCommandMixin.execute:
            command: LockedCommandMixin = kind()
            return command
    return None
