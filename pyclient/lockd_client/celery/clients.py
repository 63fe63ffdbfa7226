"""Creates a Celery application's client from its settings."""

import os
import sys
import weakref
from typing import Any

from lockd_client import InvalidArgument, LimitReached, LockdClient, OutcomeUnknown, Unavailable
from lockd_client._runtime.signatures import signature_of

DEFAULT_PREFIX = "celery/"

TEMPORARY = (Unavailable, OutcomeUnknown, LimitReached)
"""The errors after which the same call may succeed later."""

_clients: weakref.WeakKeyDictionary[Any, LockdClient] = weakref.WeakKeyDictionary()


def get_client(app: Any) -> LockdClient:
    """Return the client that the tasks of a Celery application share.

    Args:
        app: The application. Its setting `lockd_options` has the keyword arguments of `LockdClient`. Without
            it, a Django project that has the setting `LOCKD` uses the same client as its views.

    Raises:
        InvalidArgument: The setting is invalid.
    """
    client = _clients.get(app)
    if client is None:
        if not app.conf.get("lockd_options") and _has_django_setting():
            from lockd_client.django import clients  # Django is optional.

            return clients.get_client()
        options, known = app.conf.get("lockd_options") or {}, signature_of(LockdClient).parameters
        if not isinstance(options, dict):
            raise InvalidArgument('lockd_options must be a dict, as in {"endpoints": ["db1:2080"]}')
        for key in options:
            if key not in known:
                raise InvalidArgument(f"lockd_options has the unknown key {key!r}; the keys are {', '.join(known)}")
        client = _clients.setdefault(app, LockdClient(**options))  # A client that loses this race has not connected.
    return client


def prefix(app: Any) -> str:
    """Returns the prefix of the lock names that this package chooses."""
    return str(app.conf.get("lockd_prefix", DEFAULT_PREFIX))


def require_prefix(app: Any, risk: str) -> None:
    """Raises InvalidArgument unless the application has chosen its prefix. `risk` says what could happen otherwise."""
    if app.conf.get("lockd_prefix") is None:
        raise InvalidArgument(
            f"lockd_prefix is not set, so {risk}: set it to a prefix that no other application or environment on the "
            f'cluster uses. If this one is already running, "{DEFAULT_PREFIX}" keeps its locks and records'
        )


def _has_django_setting() -> bool:
    conf = sys.modules.get("django.conf")
    if conf is None or not (conf.settings.configured or os.environ.get(conf.ENVIRONMENT_VARIABLE)):
        return False
    return hasattr(conf.settings, "LOCKD")
