"""Tests that the client's log reaches the program's handlers, and that logging cannot get in the client's way."""

import logging
import threading
from unittest.mock import Mock

import pytest

from lockd_client import LockdClient
from lockd_client._runtime import callbacks
from lockd_client._runtime.background_log import BackgroundLog
from tests.client.secured import TOKEN
from tests.support.eventually import TIMEOUT_S, eventually

LOGGER = logging.getLogger("lockd_client")


def test_debug_log_names_the_node_but_no_call_and_no_access_token(node, authority, token_file, caplog):
    caplog.set_level(logging.DEBUG)
    with LockdClient(port=node.port, cacert=authority.ca, token_file=token_file) as client:
        for _ in range(20):
            with client.lock("some-lock"):
                pass
    eventually(lambda: "connected to " in caplog.text)
    records = [record for record in caplog.records if record.name == "lockd_client"]
    assert {record.levelno for record in records} == {logging.DEBUG}
    assert all(f":{node.port}" in record.getMessage() for record in records)
    assert len(records) < 20
    assert TOKEN not in caplog.text


@pytest.mark.parametrize("level", [logging.DEBUG, logging.INFO])
def test_details_start_no_thread_unless_they_are_wanted(level, monkeypatch, caplog):
    caplog.set_level(logging.WARNING, "lockd_client")
    start = Mock()
    monkeypatch.setattr(threading.Thread, "start", start)
    BackgroundLog().log(level, "a detail")
    start.assert_not_called()


def test_no_method_of_a_custom_logger_runs_in_the_thread_that_logs(monkeypatch, caplog):
    threads = set()

    class Custom(logging.Logger):
        def getEffectiveLevel(self):
            threads.add(threading.current_thread())
            return super().getEffectiveLevel()

    caplog.set_level(logging.DEBUG, "lockd_client")
    monkeypatch.setattr(LOGGER, "__class__", Custom)
    BackgroundLog().log(logging.DEBUG, "a detail")
    eventually(lambda: "a detail" in caplog.messages)
    assert threading.current_thread() not in threads


def test_logging_does_not_wait_for_the_lock_of_the_logging_module(caplog):
    caplog.set_level(logging.DEBUG, "lockd_client")
    log = BackgroundLog()
    poller = threading.Thread(target=log.log, args=(logging.DEBUG, "a detail"))
    with logging._lock:  # type: ignore[attr-defined]  # It is private.
        poller.start()
        poller.join(TIMEOUT_S)
        assert not poller.is_alive()
    eventually(lambda: "a detail" in caplog.messages)


def test_details_displace_no_warning_while_a_handler_is_stuck(monkeypatch, caplog):
    is_stuck, may_go_on = threading.Event(), threading.Event()

    def wait(_record):
        is_stuck.set()
        return may_go_on.wait(TIMEOUT_S)

    caplog.set_level(logging.DEBUG, "lockd_client")
    monkeypatch.setattr(callbacks, "BACKLOG_MAX", 3)
    monkeypatch.setattr(LOGGER, "filters", [wait])
    log = BackgroundLog()
    log.log(logging.DEBUG, "first")
    assert is_stuck.wait(TIMEOUT_S)
    log.log(logging.WARNING, "a warning")
    for number in range(100):
        log.log(logging.DEBUG, str(number))
    may_go_on.set()
    eventually(lambda: "99" in caplog.messages)
    assert caplog.messages == ["first", "a warning", "98", "99"]
