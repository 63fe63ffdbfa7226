"""Integrates lockd with Celery. It requires the extra `lockd-client[celery]`. See docs/python/celery.md."""

from lockd_client._config.extras import install

try:
    import celery  # noqa: F401  # The import checks that the extra is installed.
except ImportError as error:
    raise ImportError(f"{error}: {install('celery')}", name=error.name) from error

from lockd_client.celery.beat import SingleScheduler
from lockd_client.celery.clients import get_client
from lockd_client.celery.locked_task import LockedTask
from lockd_client.celery.unique_task import UniqueTask

__all__ = ["LockedTask", "SingleScheduler", "UniqueTask", "get_client"]
