"""Checks that test processes which run side by side never get the same port."""

import os
import socket
import subprocess
import sys

import pytest

from tests.client.fake_node import FakeNode
from tests.conventions.sources import ROOT
from tests.support.ports import PORTS, free_port

TAKE = "import sys; from tests.support.ports import free_port; print(free_port(among=[int(sys.argv[1])]))"


def take_in_another_process(port):
    return subprocess.run([sys.executable, "-c", TAKE, str(port)], cwd=ROOT, capture_output=True, text=True)


def test_another_process_cannot_take_a_reserved_port_on_which_nothing_listens():
    port = free_port(beside=1)
    for reserved in (port, port + 1):
        assert f"every port from {reserved} to {reserved} is in use" in take_in_another_process(reserved).stderr


def test_port_reservation_ends_when_its_process_exits():
    """Binding without listening keeps the system from assigning the port to others, while it still counts as free."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        port = holder.getsockname()[1]
        assert take_in_another_process(port).stdout == f"{port}\n"
        assert free_port(among=[port]) == port


def test_port_allocator_never_gives_a_process_the_same_port_twice():
    port = free_port()
    with pytest.raises(RuntimeError, match="in use or reserved"):
        free_port(among=[port])


def test_port_allocator_skips_a_port_with_a_listening_server():
    with socket.create_server(("127.0.0.1", 0)) as server, pytest.raises(RuntimeError, match="in use or reserved"):
        free_port(among=[server.getsockname()[1]])


def test_port_of_a_stopped_fake_node_goes_to_no_other_server():
    with FakeNode() as node:
        assert node.port in PORTS  # The system does not assign these to servers that ask for any port.
    assert "is in use or reserved" in take_in_another_process(node.port).stderr


@pytest.mark.external
@pytest.mark.linux
def test_port_allocator_passes_over_a_reservation_file_that_it_may_not_open(tmp_path):
    (tmp_path / f"lockd-test-ports-{os.getuid()}").touch(mode=0)
    without_privileges = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
    port = free_port()
    command = [*without_privileges, sys.executable, "-c", TAKE, str(port)]
    done = subprocess.run(command, cwd=ROOT, env=os.environ | {"TMPDIR": str(tmp_path)}, capture_output=True, text=True)
    assert done.stdout == f"{port}\n", done.stderr
