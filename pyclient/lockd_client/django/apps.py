"""Defines the Django application that provides the locking `migrate` command."""

from django.apps import AppConfig
from django.core import checks

from lockd_client.django.checks import check_prefix
from lockd_client.django.clients import read_settings


class LockdConfig(AppConfig):  # type: ignore[misc]  # Django has no types.
    """The application's configuration, which reports a mistake in `settings.LOCKD` at startup."""

    name = "lockd_client.django"
    label = "lockd"

    def ready(self) -> None:
        read_settings()
        # An ordinary check would import all commands, and could fail, before every other command.
        checks.register(check_prefix, checks.Tags.commands, deploy=True)
