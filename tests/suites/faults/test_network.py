"""Tests that a delay between two hosts really delays their packets, and loses no data when it begins or ends."""

import subprocess
import sys

import pytest

from tests.suites.faults.network import isolated, missing_requirements
from tests.support.cluster import ROOT

PROGRAM = """
import socket, time
from tests.suites.faults.network import Network

network = Network(nodes=2, clients=0)
near, far = network.hosts
with far.entered():
    listener = socket.create_server((far.address, 7000))
with near.entered():
    client = socket.create_connection((far.address, 7000))
server, _ = listener.accept()
with network.delaying(network.hosts, 0.3):
    began = time.monotonic()
    client.sendall(b"ping")
    server.sendall(server.recv(4))
    print(client.recv(4).decode(), time.monotonic() - began)
with network.delaying(network.hosts, 3600):
    client.sendall(b"late")
print(server.recv(4).decode())
"""


@pytest.mark.external
@pytest.mark.linux
def test_delayed_link_adds_its_round_trip_and_delivers_the_rest_when_it_recovers():
    if steps := missing_requirements(drops_packets=True):
        pytest.skip(" and ".join(steps))
    command, environment = isolated([sys.executable, "-c", PROGRAM])
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    echoed, seconds, late = done.stdout.split()
    assert (echoed, late) == ("ping", "late")
    assert float(seconds) >= 0.3
