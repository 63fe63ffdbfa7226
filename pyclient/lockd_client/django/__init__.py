"""Integrates lockd with Django. It requires the extra `lockd-client[django]`, and docs/python/web.md is its guide.

Adding `"lockd_client.django"` to `INSTALLED_APPS` makes `manage.py migrate` take a lock. The names in this package work
without that.
"""

from lockd_client._config.extras import install

try:
    import django  # noqa: F401  # The import checks that the extra is installed.
except ImportError as error:
    raise ImportError(f"{error}: {install('django')}", name=error.name) from error

from lockd_client.django.clients import get_async_client, get_client
from lockd_client.django.commands import LockedCommandMixin
from lockd_client.django.transactions import atomic_lock

__all__ = ["LockedCommandMixin", "atomic_lock", "get_async_client", "get_client"]
