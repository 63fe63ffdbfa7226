"""Pins what lockd/raft/engine assumes about PySyncObj. Check these tests before you upgrade it."""

import importlib.metadata
import inspect
import os
import random
import re
import socket
import subprocess
import sys
from pathlib import Path

import pysyncobj.journal
import pysyncobj.pickle
import pysyncobj.poller
import pysyncobj.syncobj as library
import pysyncobj.version
import pytest
from pysyncobj import SyncObj

from lockd.raft.engine import adapter, patches
from lockd.raft.engine.library import Raft
from lockd.raft.settings import Timing
from tests.raft.rig import ManualClock, Ours, Plain, append, entries

SOURCE = inspect.getsource(adapter) + inspect.getsource(Raft)
ROOT = Path(__file__).resolve().parents[2]


def names(pattern: str) -> list[str]:
    return sorted(set(re.findall(pattern, SOURCE)))


def test_installed_pysyncobj_is_the_pinned_version():
    assert pysyncobj.version.VERSION == importlib.metadata.version("pysyncobj") == "0.3.17"


@pytest.mark.parametrize("timing", [(0.05, 0.051, 0.016), (599.999, 600.0, 60.0), (60.0, 600.0, 0.01)])
def test_pysyncobj_accepts_the_extreme_valid_timings(timing: tuple[float, float, float], clock: ManualClock):
    Ours(clock, timing=Timing(*timing))


@pytest.mark.parametrize("name", names(r"_SyncObj__\w+"))
def test_pysyncobj_has_each_private_attribute_that_lockd_uses(name: str, clock: ManualClock):
    assert hasattr(Plain(), name)


@pytest.mark.parametrize("name", names(r"(?<!lockd\.)raft\.([a-zA-Z]\w*|_[a-z]\w*)"))
def test_pysyncobj_or_its_subclass_has_each_attribute_that_lockd_uses(name: str, clock: ManualClock):
    assert hasattr(Plain(), name) or name in vars(Raft)


def test_each_private_name_of_pysyncobj_appears_once_in_lockd():
    sources = "".join(path.read_text() for path in Path(adapter.__file__).parents[1].rglob("*.py"))
    assert sorted(re.findall(r"_SyncObj__\w+", sources)) == names(r"_SyncObj__\w+")


REPLACED = sorted(name for name in vars(Raft) if name.startswith("_SyncObj__"))


def test_only_four_pysyncobj_methods_are_overridden():
    assert REPLACED == [
        "_SyncObj__applyLogEntries",
        "_SyncObj__loadDumpFile",
        "_SyncObj__sendAppendEntries",
        "_SyncObj__tryLogCompaction",
    ]


@pytest.mark.parametrize("name", REPLACED)
def test_overrides_of_pysyncobj_methods_have_the_same_parameters_as_the_originals(name: str):
    ours, theirs = getattr(Raft, name), getattr(SyncObj, name)
    assert list(inspect.signature(ours).parameters) == list(inspect.signature(theirs).parameters)


@pytest.mark.parametrize("name", patches._PATCHED)
def test_pysyncobj_uses_each_patched_module_global(name: str):
    source = inspect.getsource(library)
    assert re.search(rf"^(import|from) .*\b{name}$|^    from .* import {name}$", source, re.MULTILINE)
    assert re.search(rf"\b{name}[.(]", source)


def test_patched_pysyncobj_behaves_as_usual_when_used_outside_lockd(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setitem(patches._originals, "monotonicTime", lambda: 7.0)
    assert library.monotonicTime() == 7.0
    random.seed(5)
    expected = random.random()
    random.seed(5)
    assert library.random.random() == expected
    assert type(library.createJournal(None)) is pysyncobj.journal.MemoryJournal
    poller = library.createPoller("auto")
    assert isinstance(poller, pysyncobj.poller.Poller)
    notifier = library.PipeNotifier(poller)
    assert isinstance(notifier, patches._originals["PipeNotifier"])
    assert library.pickle.loads(library.pickle.dumps((0, b"x"))) == (0, b"x")
    assert patches._originals["pickle"] is pysyncobj.pickle


def test_patched_and_unpatched_pysyncobj_nodes_in_one_process_share_no_clock_or_log(clock: ManualClock):
    plain, ours, other = Plain(), Ours(ManualClock()), Ours(ManualClock())
    for node in (plain, ours):
        node.receives(2, append(1, 1, 0, entries(2, 4, 1)))
    clock.go(5.0)
    for node in (ours, other):
        node.engine.tick()
    plain.doTick(0.0)
    assert plain.private("raftState") == 1  # its clock alone was moved
    assert (ours.engine.role, other.engine.role) == ("follower", "follower")
    assert (ours.end, other.end) == (4, 1)
    assert patches._active == []


def test_pysyncobj_patches_are_deactivated_after_a_raft_tick_raises_an_exception(clock: ManualClock):
    ours = Ours(clock, fails_at=2)
    ours.receives(2, append(1, 1, 0, entries(2, 2, 1), commit=2))
    with pytest.raises(ZeroDivisionError):
        ours.ticks()
    assert patches._active == []


TRACE = """
import hashlib
from tests.suites.simulation.run import Simulation, silence
silence()
simulation = Simulation(7)
simulation.faults_s, simulation.settle_s = 8.0, 8.0
print(sorted(simulation.run().items()))
print(hashlib.sha256(repr(sorted(simulation.referee._entries.items())).encode()).hexdigest())
"""


@pytest.mark.slow
def test_simulated_raft_run_does_not_depend_on_the_python_hash_seed():
    """PySyncObj iterates over sets of nodes. lockd's nodes are integers, and it sorts the recipients."""
    runs = [
        subprocess.Popen(
            [sys.executable, "-c", TRACE],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": seed},
            stdout=subprocess.PIPE,
            text=True,
        )
        for seed in ("1", "2")
    ]
    traces = [run.communicate()[0] for run in runs]
    assert [run.returncode for run in runs] == [0, 0]
    assert "granted" in traces[0]
    assert len(set(traces)) == 1


def test_fault_18_inet_ntop_still_works_after_importing_pysyncobj() -> None:
    """PySyncObj replaces socket.inet_ntop when it is loaded."""
    assert socket.inet_ntop(socket.AF_INET6, socket.inet_pton(socket.AF_INET6, "0:0:0:0:0:0:0:1")) == "::1"
