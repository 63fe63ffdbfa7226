"""Tests that grpcurl can describe everything that it lists, on a node and on both workflow services."""

import os
import re
import shutil
import subprocess

import pytest

from lockd.serving.comments import COMMENTS
from lockd.testing import InProcessLockd
from lockd.workflows.serving.main import event_service
from tests.support.cluster import ROOT
from tests.support.eventually import TIMEOUT_S
from tests.workflows.event.conftest import events, hive, jobs, settings  # noqa: F401  # fixtures
from tests.workflows.serving.service import started

GRPCURL = shutil.which("grpcurl", path=os.pathsep.join([str(ROOT / ".grpcurl" / "bin"), os.environ["PATH"]]))

pytestmark = [
    pytest.mark.needs("grpcurl"),
    pytest.mark.skipif(not GRPCURL, reason="grpcurl or jq is not installed; run `make grpcurl`"),
]


def grpcurl(address: str, *words: str) -> str:
    command = [str(GRPCURL), "-plaintext", address, *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def describe_everything(address: str) -> set[str]:
    """Describes each listed service and method, and each type that they use, and returns all their names.

    Every description must have the comments of its symbol and of the symbol's members.
    """
    services = grpcurl(address, "list").split()
    waiting = {*services, *(method for service in services for method in grpcurl(address, "list", service).split())}
    described = set()
    while waiting:
        name = waiting.pop()
        description = grpcurl(address, "describe", name)
        shown = " ".join(re.findall(r"^ *// (.*)$", description, re.MULTILINE))
        for symbol, comment in COMMENTS.items():
            if name in (symbol, symbol.rpartition(".")[0]):
                assert comment in shown, symbol

        described.add(name)
        waiting |= set(re.findall(r"^(?! *//).*? \.([\w.]+)", description, re.MULTILINE))
        waiting |= set(re.findall(r"returns \( (?:stream )?\.([\w.]+)", description))
        waiting -= described
    return described


def test_grpcurl_describes_the_whole_api_of_a_node():
    with InProcessLockd() as server:
        described = describe_everything(server.client().endpoints[0])
    assert {"lockd.v1.LockService.Lock", "lockd.v1.Outcome", "lockapi.Locking.Lock"} <= described


def test_grpcurl_describes_the_whole_api_of_the_handover_service(tmp_path):
    with started(tmp_path) as service:
        described = describe_everything(f"127.0.0.1:{service.server.grpc_port}")
    assert {"lockd.handover.v1.HandoverService.Submit", "lockd.handover.v1.State"} <= described


def test_grpcurl_describes_the_whole_api_of_the_event_service(tmp_path, events):  # noqa: F811  # a fixture
    with started(tmp_path, kind="event", make=event_service(events)) as service:
        described = describe_everything(f"127.0.0.1:{service.server.grpc_port}")
    assert {"lockd.event.v1.EventService.Submit", "google.protobuf.Struct"} <= described
