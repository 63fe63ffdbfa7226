"""Tests that our log lines and the standard library's share one stream, and that input cannot forge a line."""

import io
import json
import logging
import warnings
from typing import get_args

import pytest
import structlog

from lockd.access import audit
from lockd.logs.setup import Format, Level, configure_logging
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.refusals import Refusals


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def json_lines(stream: io.StringIO) -> list[dict[str, object]]:
    return [json.loads(line) for line in stream.getvalue().splitlines()]


def test_logs_are_json_lines_if_the_output_is_not_a_terminal() -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    structlog.get_logger("lockd.x").info("it leads", term=3)
    (line,) = json_lines(stream)
    assert (line["event"], line["term"], line["level"], line["logger"]) == ("it leads", 3, "info", "lockd.x")
    assert str(line["timestamp"]).endswith("Z")
    assert list(line) == ["timestamp", "level", "logger", "event", "term"]


def test_standard_library_logs_use_the_same_format() -> None:
    stream = io.StringIO()
    configure_logging(stream=stream)
    logging.getLogger("pysyncobj").warning("lost %s", "a peer", extra={"peer": 2})
    with warnings.catch_warnings():
        warnings.simplefilter("always")
        logging.captureWarnings(True)
        warnings.warn("old", DeprecationWarning, stacklevel=1)
    first, second = json_lines(stream)
    assert (first["event"], first["logger"], first["peer"]) == ("lost a peer", "pysyncobj", 2)
    assert "DeprecationWarning" in str(second["event"])


def test_logs_are_key_value_pairs_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    stream = Terminal()
    configure_logging(stream=stream)
    structlog.get_logger("lockd").warning("slow", took_ms=7)
    assert "slow" in stream.getvalue()
    assert "took_ms=7" in stream.getvalue()
    assert "\x1b" not in stream.getvalue()


@pytest.mark.parametrize("format", ["json", "text"])
def test_newline_in_a_logged_value_cannot_forge_a_log_line(format: Format) -> None:
    stream = io.StringIO()
    configure_logging("info", format, stream)
    structlog.get_logger().info("event\nforged", name="a\nforged\x1b[2J", names=["b\nforged"])
    logging.getLogger("grpc").warning("c\nforged %s", "d\r\nforged")
    assert len(stream.getvalue().splitlines()) == 2
    assert "\x1b" not in stream.getvalue()


@pytest.mark.parametrize("format", ["json", "text"])
def test_tracebacks_are_logged_with_control_characters_escaped(format: Format) -> None:
    stream = io.StringIO()
    configure_logging("info", format, stream)
    try:
        raise ValueError("bad \x1b[2J")
    except ValueError:
        structlog.get_logger().exception("a call failed")
        logging.getLogger("asyncio").exception("the same")
    text = stream.getvalue()
    assert text.count("ValueError: bad ") == 2
    assert "\x1b" not in text
    if format == "json":
        assert len(json_lines(stream)) == 2


def test_messages_below_the_log_level_are_dropped() -> None:
    stream = io.StringIO()
    configure_logging("warning", "json", stream)
    structlog.get_logger().info("no")
    structlog.get_logger().warning("yes")
    logging.getLogger("grpc").info("no")
    configure_logging("debug", "json", stream)
    structlog.get_logger().debug("now")
    logging.getLogger("pysyncobj").debug("it speaks always")
    assert [line["event"] for line in json_lines(stream)] == ["yes", "now"]


@pytest.mark.parametrize("level", get_args(Level))
def test_audit_log_is_written_at_every_level(level: Level) -> None:
    stream = io.StringIO()
    configure_logging(level, "json", stream)
    audit.log_action("backup taken", "done", Caller("ann"))
    Refusals().record(Refused(Reason.PERMISSION_DENIED), "ipv4:127.0.0.1:4711")
    assert [line["event"] for line in json_lines(stream)] == ["backup taken", "access denied"]
