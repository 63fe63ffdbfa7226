"""Tests when a stopping worker gives up waiting for its broker."""

import threading
from unittest.mock import Mock, call

import pytest

from lockd.workflows.jobs import broker


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Returns a mock that records the steps of a shutdown, including the end of the process."""
    process = Mock()
    monkeypatch.setattr(broker, "os", process.os)
    monkeypatch.setattr(broker, "release_streams", process.release_streams)
    return process


def test_worker_stops_its_jobs_before_it_gives_up_on_the_broker_and_exits(process):
    stopping_threads = []
    process.workers.stop.side_effect = lambda: stopping_threads.append(threading.current_thread())
    process.disconnected.wait.return_value = False

    broker._shut_down(process.workers, process.disconnected)

    assert stopping_threads == [threading.current_thread()], "another thread could still be stopping them at the exit"
    assert process.mock_calls == [
        call.workers.stop(),
        call.disconnected.wait(broker.DISCONNECT_S),
        call.release_streams(),
        call.os._exit(0),
    ]


def test_worker_is_left_to_exit_normally_if_celery_disconnects_in_time(process):
    process.disconnected.wait.return_value = True
    broker._shut_down(process.workers, process.disconnected)
    process.os._exit.assert_not_called()
