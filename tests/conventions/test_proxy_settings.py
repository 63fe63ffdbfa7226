"""Checks that the tests reach their own servers when the environment names an HTTP proxy."""

import os
import subprocess
import sys

import pytest

from tests.client.fake_node import FakeNode
from tests.conventions.sources import ROOT
from tests.support.ports import unreachable_proxy

CONNECT = """
import sys, grpc
from urllib.request import proxy_bypass
from tests.support.eventually import TIMEOUT_S

with grpc.insecure_channel(sys.argv[1]) as channel:
    grpc.channel_ready_future(channel).result(TIMEOUT_S)
print(*filter(proxy_bypass, ["127.0.0.1", "intranet.example", "packages.example"]))
"""


@pytest.mark.slow
def test_proxy_is_bypassed_for_loopback_and_unchanged_for_other_hosts():
    environment = os.environ | unreachable_proxy() | {"no_proxy": "intranet.example"}
    with FakeNode() as node:
        command = [sys.executable, "-c", CONNECT, node.endpoint]
        bypassed = subprocess.check_output(command, cwd=ROOT, env=environment, text=True)
    assert bypassed.split() == ["127.0.0.1", "intranet.example"]
