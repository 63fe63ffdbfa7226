"""Replaces Django's `migrate` command with one that holds a lock."""

import sys
from collections.abc import Callable
from typing import Any

from django.core.management.commands import migrate
from django.db import connections

from lockd_client._django.connections import django_prefix
from lockd_client.django.commands import LockedCommandMixin


class Command(LockedCommandMixin, migrate.Command):  # type: ignore[misc]  # Django has no types.
    """Django's `migrate`, which first waits until no other process is migrating the same database.

    The lock is checked before each SQL statement, so a process that has lost it stops migrating.
    """

    lock_wait = None

    def add_arguments(self, parser: Any) -> None:
        super().add_arguments(parser)
        parser.add_argument("--no-lock", action="store_true", help="Migrate without taking the lockd lock.")

    def get_lock_name(self, *args: Any, **options: Any) -> str | None:
        if options["no_lock"] or options["plan"] or options["check_unapplied"] or _is_testing():
            return None
        # The host is not part of the name, because replicas may reach one database through different addresses.
        return self.lock_name or f"{django_prefix()}migrate/{connections[options['database']].settings_dict['NAME']}"

    def handle(self, *args: Any, **options: Any) -> Any:
        with connections[options["database"]].execute_wrapper(self._execute_while_held):
            return super().handle(*args, **options)

    def _execute_while_held(self, execute: Callable[..., Any], *statement: Any) -> Any:
        if self.lock is not None:
            self.lock.check()
        return execute(*statement)


def _is_testing() -> bool:
    """Returns whether a test runner has set up Django's test environment. Creating a test database needs no lockd."""
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")
