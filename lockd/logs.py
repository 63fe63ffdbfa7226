"""Sets up logging: one handler on stderr, for structlog and for the loggers of the standard library.

On a terminal the log is text for people. Otherwise each line is a JSON object. Text from callers is escaped in both
forms, so that it can neither begin a new line nor control the terminal.
"""

import logging
import os
import sys
from collections.abc import Callable
from typing import Literal, TextIO, get_args

import structlog
from structlog.typing import EventDict, Processor, WrappedLogger

from lockd.escape import escaped

Format = Literal["auto", "json", "text"]
Level = Literal["debug", "info", "warning", "error"]
FORMATS: tuple[Format, ...] = get_args(Format)
LEVELS: tuple[Level, ...] = get_args(Level)

GRPC_LOGGER = "grpc._cython.cygrpc"

_QUIETER = {"asyncio": logging.INFO, "grpc": logging.INFO, "httpx": logging.WARNING, "pysyncobj": logging.INFO}
"""The minimum levels of the library loggers that would flood the log at level debug."""


def configure(
    level: Level = "info",
    format: Format = "auto",
    stream: TextIO | None = None,
    *,
    redact: Callable[[EventDict], EventDict] | None = None,
) -> None:
    """Sets up logging, replacing any earlier setup. The log goes to `stream`, or to stderr by default.

    `redact` removes secrets from the fields of every log line, including tracebacks and the lines of libraries.
    """
    redaction: list[Processor] = []
    if redact is not None:
        redaction = [structlog.processors.format_exc_info, lambda _logger, _method, event: redact(event)]
    stream = sys.stderr if stream is None else stream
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
    handler = logging.StreamHandler(stream)
    handler.setFormatter(formatter)
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level.upper())
    for name, minimum in _QUIETER.items():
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
