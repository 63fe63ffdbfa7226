"""Released clients and nodes meet semaphores, tree locks, conversions, hand-overs and asks."""

import os
import re
import select
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd.machine.constants import VERSION
from lockd.machine.versions import MODES
from lockd_client.proto import lockd_pb2 as pb
from tests.compatibility.data import wire_to
from tests.compatibility.released import as_released
from tests.compatibility.running import PROGRAM_TIMEOUT_S, environment, node, run
from tests.compatibility.wire import Wire
from tests.server.modes import FIRST_USES
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.long("runs an older release")

RELEASE = "ba8620c"
"""The last release before these features."""

TTL_MS = 3_600_000


def use_every_feature(wire: Wire) -> int:
    """Uses each feature under the prefix modes/, and returns the fencing token of a freeze of modes/db/."""
    wire.ask("SetSize", name="modes/gpu", size=4)
    slots = wire.ask("Lock", name="modes/gpu", mode=pb.SLOTS, take=2)
    assert wire.ask("Ask", token=slots.token, reason="deploy").outcome == pb.ASKED
    held = wire.ask("Lock", name="modes/index", mode=pb.SHARED, owner="web")
    held = wire.ask("Convert", token=held.token, wants=[pb.Want(name="modes/index")])
    assert wire.ask("TakeOver", token=held.token, ttl_ms=TTL_MS, owner="worker").acquired
    freeze = wire.ask("Lock", name="modes/db/", mode=pb.EXCLUSIVE_TREE, owner="ops", reason="disk swap")
    assert freeze.acquired
    return int(freeze.token)


def test_old_clients_work_alongside_new_lock_modes_and_wait_for_a_frozen_lock_prefix(
    tmp_path: Path, code_of: Callable[[str], Path]
):
    code = code_of(RELEASE)
    with node(tmp_path, []) as cluster, wire_to(cluster, 1) as wire, ExitStack() as processes:
        freeze = use_every_feature(wire)
        endpoint, pki = cluster.nodes[1].endpoint, cluster.secured.folder
        files = str(pki / "ca.crt"), str(pki / "admin.token")
        settings = {"LOCKD_ENDPOINTS": endpoint, "LOCKD_CACERT": files[0], "LOCKD_TOKEN_FILE": files[1]}

        def start(*arguments: str, errors: int = subprocess.STDOUT) -> subprocess.Popen[str]:
            command, env = [*as_released(code), sys.executable, *arguments], environment(cluster) | settings
            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True, env=env)
            processes.enter_context(process)
            processes.callback(process.kill)
            return process

        def finish(process: subprocess.Popen[str], *, succeeds: bool = True) -> str:
            output = process.communicate(timeout=PROGRAM_TIMEOUT_S)[0]
            assert (process.returncode == 0) == succeeds, output
            return output

        refusal = finish(start("-m", "lockd", "lock", "modes/db/a", "--ttl", "60"), succeeds=False)
        assert "ops" in refusal
        assert "disk swap" in refusal
        program = start(str(Path(__file__).with_name("frozen_program.py")), endpoint, *files)
        assert program.stdout is not None
        assert (line := program.stdout.readline()) == "waiting\n", line + program.stdout.read()
        eventually(lambda: wire.ask("Get", name="modes/db/a").waiters_count)

        # Only an event can wake this command. It shows the freeze on a terminal once it has read the lock's state.
        controller, terminal = os.openpty()
        processes.callback(os.close, controller)
        processes.callback(os.close, terminal)
        wait = start("-m", "lockd", "wait", "modes/db/b", errors=terminal)
        shown = b""
        while b"ops" not in shown:
            assert select.select([controller], [], [], TIMEOUT_S)[0], shown
            shown += os.read(controller, 4096)

        assert wire.ask("Unlock", token=freeze).released
        assert finish(program).startswith(str(code))
        finish(wait)

        assert wire.ask("Lock", name="modes/db/", mode=pb.EXCLUSIVE_TREE).acquired
        assert run(RELEASE, "client", cluster, as_released(code), "--all").startswith(str(code))
        # This program takes a backup and then restores it, after all its other calls to the cluster. The backup works,
        # but a release cannot restore semaphores or trees that it does not know, and has to say so.
        with pytest.raises(AssertionError, match=r"lockd restore --check .* machine version 6, .* use a later lockd"):
            run(RELEASE, "commands", cluster, as_released(code))


def test_new_lock_modes_are_refused_until_the_last_node_is_upgraded(tmp_path: Path, code_of: Callable[[str], Path]):
    code, released = code_of(RELEASE), {3}
    with Cluster(tmp_path, under=lambda id: as_released(code) if id in released else []) as cluster:
        cluster.start()
        leader = cluster.wait_until_healthy()
        with wire_to(cluster, leader) as wire:
            assert wire.ask("Lock", name="a").token == 1

        def refusal_of(id: int, method: str, fields: dict[str, Any]) -> grpc.RpcError:
            with wire_to(cluster, id) as wire, pytest.raises(grpc.RpcError) as refusal:
                wire.ask(method, **fields)
            return refusal.value

        calls = [(id, method, fields) for id in cluster.nodes for method, fields in FIRST_USES]
        with ThreadPoolExecutor(len(calls)) as pool:
            refusals = list(pool.map(lambda call: refusal_of(*call), calls))
        for (id, method, _), refusal in zip(calls, refusals, strict=True):
            if id in released:
                assert refusal.code().name == ("INVALID_ARGUMENT" if method == "Lock" else "UNIMPLEMENTED")
            else:
                assert refusal.code().name == "FAILED_PRECONDITION"
                assert re.fullmatch("node 3 .* an older lockd, .* nothing was done", refusal.details() or "")
        for id in cluster.nodes:
            with wire_to(cluster, id) as wire:
                assert [(each.name, each.token) for each in wire.ask("List").holders] == [("a", 1)]
                status = wire.ask("Status")
                assert status.revision == 1
                assert status.version_in_force < MODES

        cluster.stop(3)
        released.clear()
        cluster.start(3)
        follower = cluster.others(cluster.wait_until_healthy())[0]
        with wire_to(cluster, follower) as wire:
            freeze = use_every_feature(wire)
        for id in cluster.nodes:
            with wire_to(cluster, id) as wire:
                assert wire.ask("CheckToken", name="modes/db/a", token=freeze).is_current
                assert wire.ask("Get", name="modes/gpu").holders[0].held_slots == [0, 1]
                assert wire.ask("Status").version_in_force >= MODES
        eventually(lambda: {each.version_in_force for each in cluster.statuses().values()} == {VERSION})
