"""Tests that lists are the same for every mixture of released and current clients, nodes and leaders."""

import json
import subprocess
import sys
from collections.abc import Callable
from itertools import batched
from pathlib import Path
from typing import Any

import pytest

from bench.pipeline import Pipeline
from lockd_client.proto import lockd_pb2 as pb
from tests.cli.command import run
from tests.compatibility.released import NEWEST, ROOT, as_released
from tests.support.cluster import running

PROGRAM = """
import json, sys
from lockd_client import LockdClient

lists = []
for endpoint in sys.argv[1:]:
    with LockdClient(endpoints=[endpoint]) as client:
        lists.append([client.List(), [[each.name, each.token, each.owner, each.metadata] for each in client.list()]])
print(json.dumps(lists))
"""


def requests() -> list[pb.LockRequest]:
    """Returns more names than fit in a page, and between them a lock whose holders need two pages."""
    names = [f"n/{number:04}" for number in range(5200)]
    sets = [pb.LockRequest(wants=[{"name": name} for name in each]) for each in batched(names, 52, strict=True)]
    shared = [pb.LockRequest(name="n/2500/é", mode=pb.SHARED, owner=f"reader {number}") for number in range(1100)]
    tree = [pb.LockRequest(name="t/", mode=mode, metadata={"k": "v"}) for mode in (pb.SHARED_TREE, pb.SHARED)]
    return [*sets, *shared, *tree]


@pytest.mark.external
def test_lists_are_the_same_for_released_and_current_clients_and_nodes(tmp_path: Path, code_of: Callable[[str], Path]):
    released = as_released(code_of(NEWEST))
    with running(tmp_path, under=lambda id: released if id == 2 else []) as cluster:
        with Pipeline(cluster.nodes[1].endpoint) as pipeline:
            granted = pipeline.run(pb.Operation(lock=request) for request in requests())
        holds: list[list[Any]] = sorted(
            [name, result.lock.token, request.owner, dict(request.metadata)]
            for request, result in zip(requests(), granted, strict=True)
            for name in [want.name for want in request.wants] or [request.name]
        )
        expected = [sorted({hold[0] for hold in holds}), holds]
        for leader in (2, 1):
            moved = run(None, "transfer", "--to", str(leader), "--cluster", str(cluster.file))
            assert moved.exit_code == 0, moved.output
            assert cluster.wait_until_healthy() == leader
            for wrapper in (released, []):
                command = [*wrapper, sys.executable, "-c", PROGRAM, *cluster.endpoints()]
                printed = subprocess.check_output(command, cwd=ROOT, env=cluster.environment())
                assert json.loads(printed) == [expected] * 3
