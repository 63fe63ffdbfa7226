"""Checks that a test whose subprocess fails to exit reports where that process hangs."""

import subprocess

import pytest

from tests.cli.command import Process, Started
from tests.client.fake_node import FakeNode
from tests.support.eventually import eventually


@pytest.mark.slow
def test_timeout_shows_the_stacks_of_a_hung_process(node: FakeNode) -> None:
    with pytest.raises(subprocess.TimeoutExpired) as failure, Process(node, "watch") as process:
        eventually(lambda: node.seen)
        process.popen.wait(0.1)
    (shown,) = failure.value.__notes__
    assert "has not ended" in shown
    assert "in watch_command" in shown


def test_diagnostics_for_an_exited_process_name_the_child_that_keeps_its_stdout_open(node: FakeNode) -> None:
    with Started(node, "sh", "-c", "exec 3<&0; cat <&3 & exit 3") as process:
        eventually(lambda: process.popen.poll() is not None)
        eventually(lambda: "['cat']" in process.where())
        assert "ended with 3; its stdout is held by" in process.where()
