"""Keeps an expired copy of a message from replacing its task's result with REVOKED."""

from typing import Any

from celery.utils.imports import symbol_by_name

from lockd_client.celery._results import has_result


def keeping_results(request_class: str | type) -> type:
    """Returns a subclass of a task's request class that drops an expired message if the task has already ended."""
    from celery.worker.state import task_ready  # Only workers need it.

    base: Any = symbol_by_name(request_class)

    class Request(base):  # type: ignore[misc]  # Celery has no types.
        def _announce_revoked(self, reason: str, terminated: bool, signum: int | None, expired: bool) -> None:
            if expired and has_result(self.task, self.id):
                task_ready(self)
                self.acknowledge()
                self._already_revoked = True
            else:
                super()._announce_revoked(reason, terminated, signum, expired)

    return Request
