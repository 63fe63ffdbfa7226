"""Background threads that send queued reports to RabbitMQ and to the mail server.

A failure has one of three outcomes:

- PermanentError: the item is set aside with the reason.
- TemporaryError: the item is postponed, and the items behind it go first.
- Any other error means that the server is unreachable or misconfigured. The whole queue waits and keeps its order.
"""

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Final

import structlog

from lockd.workflows.jobs.database import Database
from lockd.workflows.jobs.retry import backoff_delay, describe_error
from lockd.workflows.jobs.store import MAIL
from lockd.workflows.reports import mail, rabbitmq
from lockd.workflows.reports.outbox import Item, Outbox, PermanentError, TemporaryError
from lockd.workflows.settings import CommonSettings

POLL_S = 2.0
PRUNE_S: Final = 3600.0
STOP_S: Final = 10.0

Send = Callable[[Item], None]
Connect = Callable[[], AbstractContextManager[Send]]

log = structlog.get_logger("lockd.workflows.reports")


class ReportSender:
    """Runs one thread for each configured server, so that an outage of one does not delay the other."""

    def __init__(self, database: Database, common: CommonSettings) -> None:
        channels: dict[str, Connect] = {}
        if common.report_server:
            channels["amqp"] = partial(rabbitmq.connect, common.report_server, common.report_exchange)
        if common.smtp_server:
            channels[MAIL] = partial(mail.connect, common.smtp_server, common.mail_from, common.smtp)
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(
                target=self._run, args=(Outbox(database, name), connect), name=f"reports-{name}", daemon=True
            )
            for name, connect in channels.items()
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join(STOP_S)

    def _run(self, outbox: Outbox, connect: Connect) -> None:
        failures, last_reason, next_prune = 0, "", 0.0
        while not self._stopping.is_set():
            try:
                if time.monotonic() >= next_prune:
                    outbox.prune()
                    next_prune = time.monotonic() + PRUNE_S
                self._drain(outbox, connect)
            except Exception as error:  # noqa: BLE001  # if this thread ended, no report would ever be sent again
                failures, reason = failures + 1, describe_error(error)
                if reason != last_reason:
                    log.warning("reports wait until they can be sent", way=outbox.channel, reason=reason)
                last_reason = reason
            else:
                failures, last_reason = 0, ""
            self._stopping.wait(backoff_delay(failures) if failures else POLL_S)

    def _drain(self, outbox: Outbox, connect: Connect) -> None:
        """Sends all items that are due."""
        while not self._stopping.is_set() and (items := outbox.due()):
            if expired := [item for item in items if item.is_expired]:
                for item in expired:
                    _set_aside(outbox, item, "it could not be sent within a week")
                continue
            with connect() as send:
                for item in items:
                    if not self._stopping.is_set() and outbox.lease(item):
                        _deliver(outbox, item, send)


def _deliver(outbox: Outbox, item: Item, send: Send) -> None:
    """Sends one leased item and records the outcome."""
    try:
        send(item)
    except PermanentError as error:
        _set_aside(outbox, item, describe_error(error))
    except TemporaryError as error:
        log.warning("a report will be sent again later", way=outbox.channel, id=item.id, reason=describe_error(error))
        outbox.postpone(item)
    except BaseException:
        outbox.release(item)
        raise
    else:
        outbox.remove(item)


def _set_aside(outbox: Outbox, item: Item, reason: str) -> None:
    log.error("a report cannot be sent and was set aside", way=outbox.channel, id=item.id, reason=reason)
    outbox.set_aside(item, reason)
