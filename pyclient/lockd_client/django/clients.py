"""Creates the process's clients from `settings.LOCKD`."""

from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed

from lockd_client import AsyncLockdClient, InvalidArgument, LockdClient
from lockd_client.django.blocking_work import ViewClient

KEYS = ("ENDPOINTS", "TIMEOUT", "TOKEN", "TOKEN_FILE", "CACERT", "CERT", "KEY", "INSECURE", "PREFIX")

_clients: dict[type, Any] = {}


def get_client() -> LockdClient:
    """Return the blocking client that `settings.LOCKD` describes. All threads and forked workers share it.

    Raises:
        ImproperlyConfigured: A setting is invalid.
    """
    return _get(LockdClient)


def get_async_client() -> AsyncLockdClient:
    """Return the asyncio client that `settings.LOCKD` describes, for async views under ASGI or WSGI.

    If a view is cancelled, its locks stay held until its blocking calls, such as ORM queries, have returned.

    Raises:
        ImproperlyConfigured: A setting is invalid.
    """
    return _get(ViewClient)


def read_settings() -> Mapping[str, Any]:
    """Returns `settings.LOCKD`, or raises ImproperlyConfigured if it has an unknown key or an invalid prefix."""
    found = getattr(settings, "LOCKD", {})
    if not isinstance(found, Mapping):
        raise ImproperlyConfigured('settings.LOCKD must be a dict, as in {"ENDPOINTS": ["db1:2080"]}')
    for key in found:
        if key not in KEYS:
            raise ImproperlyConfigured(f"settings.LOCKD has the unknown key {key!r}; the keys are {', '.join(KEYS)}")
    if not isinstance(found.get("PREFIX", ""), str):
        raise ImproperlyConfigured('settings.LOCKD["PREFIX"] must be a str')
    return found


def _get[C: (LockdClient, AsyncLockdClient)](kind: type[C]) -> C:
    client: C | None = _clients.get(kind)
    if client is None:
        arguments = {key.lower(): value for key, value in read_settings().items() if key != "PREFIX"}
        try:
            client = _clients.setdefault(kind, kind(**arguments))  # A client that loses this race has not connected.
        except InvalidArgument as error:
            raise ImproperlyConfigured(f"settings.LOCKD: {error}") from error
    return client


def _forget_clients(*, setting: str, **_: object) -> None:
    """Makes `override_settings(LOCKD=...)` take effect in tests."""
    if setting == "LOCKD":
        blocking = _clients.get(LockdClient)
        _clients.clear()
        if blocking is not None:
            blocking.close()  # An asyncio client closes its connections when it is garbage-collected.


setting_changed.connect(_forget_clients)
