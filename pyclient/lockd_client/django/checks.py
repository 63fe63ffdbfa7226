"""Provides the system check that finds a command which would refuse to run, before cron first starts it."""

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
    """Returns a command if the mixin names its lock. An override of `get_lock_name()` may need the arguments."""
    if app.startswith("django."):
        return None
    try:
        kind = import_module(f"{app}.management.commands.{name}").Command
        return kind() if getattr(kind, "get_lock_name", None) is LockedCommandMixin.get_lock_name else None
    except Exception, SystemExit:  # noqa: BLE001  # A command that cannot be loaded must not stop all the others.
        return None
