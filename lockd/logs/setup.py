"""Sets up logging: one handler on stderr, for structlog and for the loggers of the standard library.

On a terminal the log is text for people. Otherwise each line is a JSON object. Text from callers is escaped in both
forms, so that it can neither begin a new line nor control the terminal.

A process never waits for its stderr: the lines go through a bounded queue (writer.py), and so does everything else
that the process writes to its standard streams (streams.py).
"""

import atexit
import logging
import os
import sys
import threading
from collections import Counter
from collections.abc import Callable
from types import TracebackType
from typing import Literal, TextIO

import structlog
from structlog.typing import EventDict, Processor, WrappedLogger

from lockd.escape import escaped
from lockd.logs.streams import STDERR, Diversion, open_closed_streams
from lockd.logs.writer import LogQueue, Rank

Format = Literal["auto", "json", "text"]
Level = Literal["debug", "info", "warning", "error"]

AUDIT_LOGGER = "lockd.audit"
GRPC_LOGGER = "grpc._cython.cygrpc"

_LIBRARY_LEVELS = {"asyncio": logging.INFO, "grpc": logging.INFO, "httpx": logging.WARNING, "pysyncobj": logging.INFO}
"""The minimum levels of the library loggers that would flood the log at level debug."""


class _StderrHandler(logging.Handler):
    """Takes over the standard streams for the rest of the process, and writes to stderr without ever waiting."""

    def __init__(self, formatter: logging.Formatter) -> None:
        super().__init__()
        self.setFormatter(formatter)
        self._encoding = sys.stderr.encoding
        self.queue = LogQueue(os.dup(STDERR), self._report)
        self.diversion = Diversion(self.queue.put)
        sys.excepthook = _log_uncaught
        threading.excepthook = lambda args: _log_uncaught(args.exc_type, args.exc_value, args.exc_traceback)
        atexit.register(self.drain)

    def emit(self, record: logging.LogRecord) -> None:
        rank = Rank.OTHER
        if record.name == AUDIT_LOGGER:
            rank = Rank.ACTION if record.levelno == logging.INFO else Rank.DENIAL
        try:
            line = self._encode(record)
        except Exception as error:  # noqa: BLE001  # A bad line must not fail the code that logs it.
            line = self._describe_failure(record, error)
        self.queue.put(line, rank)

    def drain(self) -> bool:
        """Waits for the pending lines to be written, unless the log is blocked. Returns whether they all were."""
        self.diversion.flush()
        return self.queue.flush()

    def _encode(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode(self._encoding, "backslashreplace")

    def _describe_failure(self, record: logging.LogRecord, error: Exception) -> bytes:
        """Returns a line that replaces one that cannot be formatted. It omits the values, which may be secret."""
        fields = {"name": record.name, "levelname": "ERROR", "error": type(error).__name__}
        return self._encode(logging.makeLogRecord({"msg": "a log line could not be formatted", **fields}))

    def _report(self, dropped: Counter[Rank]) -> bytes:
        """Returns the line that reports dropped lines. It belongs to the audit log if that has a gap."""
        counts = _by_kind(dropped)
        record = logging.makeLogRecord({"msg": "log lines dropped", "levelname": "WARNING", **counts})
        record.name = AUDIT_LOGGER if counts["audit"] else "lockd"
        return self._encode(record)


_stderr: _StderrHandler | None = None


def dropped_lines() -> dict[str, int]:
    """Returns how many "audit" and "other" lines this process has dropped because its log was blocked."""
    return _by_kind(_stderr.queue.dropped if _stderr else Counter())


def release_streams() -> None:
    """Writes the pending lines and restores the standard streams, so that the process can execute another program."""
    if _stderr:
        _stderr.drain()
        _stderr.diversion.undo()


def configure_logging(
    level: Level = "info",
    format: Format = "auto",
    stream: TextIO | None = None,
    *,
    redact: Callable[[EventDict], EventDict] | None = None,
) -> None:
    """Sets up logging, replacing any earlier setup. The log goes to `stream`, or to stderr by default.

    `level` does not apply to the audit log.

    `redact` removes secrets from the fields of every log line, including tracebacks and the lines of libraries.
    """
    redaction: list[Processor] = []
    if redact is not None:
        redaction = [structlog.processors.format_exc_info, lambda _logger, _method, event: redact(event)]
    open_closed_streams()
    stream = stream or sys.stderr
    shared: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.stdlib.add_log_level,
        structlog.stdlib.add_logger_name,
        structlog.stdlib.PositionalArgumentsFormatter(),
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.StackInfoRenderer(),
    ]
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=[*shared, structlog.stdlib.ExtraAdder()],
        processors=[
            structlog.stdlib.ProcessorFormatter.remove_processors_meta,
            *redaction,
            *_rendering(format, stream),
        ],
    )
    root = logging.getLogger()
    root.handlers[:] = [_handler(stream, formatter)]
    root.setLevel(level.upper())
    logging.getLogger(AUDIT_LOGGER).setLevel(logging.INFO)
    for name, minimum in _LIBRARY_LEVELS.items():
        logging.getLogger(name).setLevel(max(minimum, root.level))
    logging.getLogger(GRPC_LOGGER).filters[:] = [drop_disconnect_errors]
    logging.captureWarnings(True)
    structlog.configure(
        processors=[
            structlog.stdlib.filter_by_level,
            *shared,
            structlog.stdlib.ProcessorFormatter.wrap_for_formatter,
        ],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=False,  # so that loggers made before this call use it, too
    )


def _handler(stream: TextIO, formatter: logging.Formatter) -> logging.Handler:
    """Returns the handler for a stream. One that a program has put in the place of stderr is written to directly."""
    global _stderr
    if stream is sys.__stderr__ and _stderr is None:
        _stderr = _StderrHandler(formatter)
    handler = _stderr if _stderr and stream in (sys.stderr, sys.__stderr__) else logging.StreamHandler(stream)
    handler.setFormatter(formatter)
    return handler


def _by_kind(dropped: Counter[Rank]) -> dict[str, int]:
    return {"audit": dropped[Rank.ACTION] + dropped[Rank.DENIAL], "other": dropped[Rank.OTHER]}


def _log_uncaught(kind: type[BaseException], error: BaseException | None, traceback: TracebackType | None) -> None:
    """Logs the exception that ends a thread as one line, from which secrets are removed as from any other."""
    if error is not None and kind is not SystemExit:
        name = threading.current_thread().name
        logging.getLogger("lockd").error("uncaught exception in %s", name, exc_info=(kind, error, traceback))


def drop_disconnect_errors(record: logging.LogRecord) -> bool:
    """Filters out the error and traceback that gRPC logs whenever a client disconnects before it gets its response."""
    return not record.getMessage().startswith("ExecuteBatchError raised in core")


def escape_values(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Escapes control characters in the values of a log line. Tracebacks keep their line breaks."""
    return {
        key: escaped(value, keep="\n\t" if key in ("exception", "stack") else "") if isinstance(value, str) else value
        for key, value in event.items()
    }


def order_fields(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Moves the fields that every log line has to the front: timestamp, level, logger and event."""
    return {key: event[key] for key in ("timestamp", "level", "logger", "event") if key in event} | dict(event)


def _rendering(format: Format, stream: TextIO) -> list[Processor]:
    is_terminal = stream.isatty()
    if format == "json" or (format == "auto" and not is_terminal):
        return [structlog.processors.format_exc_info, order_fields, structlog.processors.JSONRenderer()]
    colors = is_terminal and not os.environ.get("NO_COLOR")
    plain: Callable[..., None] = structlog.dev.plain_traceback
    return [
        structlog.processors.format_exc_info,
        escape_values,
        structlog.dev.ConsoleRenderer(colors=colors, exception_formatter=plain),
    ]
