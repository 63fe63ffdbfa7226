"""Checks that the renewal process outlasts a deployment, and that a loss says why it could not take over."""

import os
import shutil
from pathlib import Path

import pytest

import lockd_client
from lockd_client._renewal import child, launcher
from lockd_client._renewal.header import RELEASE
from lockd_client.proto import lockd_pb2
from tests.client.fake_node import FakeNode
from tests.client.renewal.holders import holder
from tests.support.eventually import eventually
from tests.support.processes import has_ended

pytestmark = [pytest.mark.slow, pytest.mark.linux]

# The program has the lock's renewal process step in, and later explains a loss, without waiting for a TTL.
BUSY = """
from lockd_client._renewal import listings
listings.PREPARE_AFTER_S = {prepare_after}
sys.setswitchinterval(1000)
client = LockdClient()
lock = client.lock("a", ttl=600)
lock.acquire()
lease = lock._holding.lease
c_call()
{then}
lease.deadline = now() + 200
with client._transport.mutex:
    lease.unlist()
    client._transport._lister.update(lease)
c_call()
print(lease.explain(now() + 600).advice)
"""


def busy(*, prepare_after: float = 3600, then: str = "") -> str:
    return BUSY.format(prepare_after=prepare_after, then=then)


@pytest.fixture
def node():
    with FakeNode() as node:
        yield node


@pytest.fixture
def environment(node):
    return {"LOCKD_ENDPOINTS": node.endpoint}


@pytest.fixture
def installed(tmp_path, environment):
    """Returns a copy of the client, which the programs use."""
    environment["PYTHONPATH"] = str(tmp_path)
    return shutil.copytree(Path(lockd_client.__file__).parent, tmp_path / "lockd_client")


def upgrade(installed: Path) -> None:
    header = installed / "_renewal" / "header.py"
    header.write_text(header.read_text().replace(f'"{RELEASE}"', '"99.0"'))


def upgrade_to_another_stopgap(installed: Path) -> None:
    upgrade(installed)
    (installed / "_renewal" / "stopgap.py").write_text("1 / 0")


def upgrade_during_the_import(installed: Path) -> None:
    header = str(installed / "_renewal" / "header.py")
    script = f"import pathlib\npathlib.Path({header!r}).write_text('RELEASE = \"99.0\"')\n1 / 0"
    (installed / "_renewer.py").write_text(script)


def test_process_serves_a_program_whose_environment_was_deleted(node, environment, installed):
    is_ready = "print(lease.listing.launcher.table.header.ready_at < float('inf'))"
    then = f"while input():\n    {is_ready}"
    with holder(busy(prepare_after=0, then=then), environment) as program:
        program.wait_until_busy()
        eventually(lambda: program.go_on(b".?\n") == "True")
        shutil.rmtree(installed)
        assert program.go_on(b"\n") == "busy"
        eventually(lambda: node.calls(lockd_pb2.RenewRequest))


@pytest.mark.parametrize(
    ("deploy", "cause"),
    [
        (shutil.rmtree, "No module named 'lockd_client."),
        (upgrade, f"lockd-client 99.0 has been installed over the program's {RELEASE}"),
        (upgrade_to_another_stopgap, "lockd-client 99.0 has been installed"),
        (upgrade_during_the_import, "lockd-client 99.0 has been installed"),
    ],
    ids=["deleted", "upgraded", "another stopgap", "upgraded midway"],
)
def test_loss_says_that_the_process_could_not_import_its_release(node, environment, installed, deploy, cause):
    with holder(busy(), environment) as program:
        program.wait_until_busy()
        process = program.renewal_process()
        deploy(installed)
        assert program.go_on() == "busy"
        eventually(lambda: has_ended(process))
        assert cause in program.go_on()
    assert node.calls(lockd_pb2.RenewRequest) == []


def test_process_of_another_release_does_not_open_the_table(environment, installed):
    script = """
    client = LockdClient()
    c_call()
    lock = client.lock("a", ttl=600)
    lock.acquire()
    os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
    print(lock._holding.lease.explain(now() + 600).advice)
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        upgrade(installed)
        (installed / "_renewal_process.py").write_text(
            child.SCRIPT.read_text().replace("mmap.mmap(memory, 0)", "1 / 0")
        )
        assert "lockd-client 99.0 has been installed" in program.go_on()


@pytest.mark.parametrize(
    "then",
    ["", "lease.listing.launcher._check((-1, -1)); lease.listing.launcher.ensure_running()"],
    ids=["still missing", "replaced too late"],
)
def test_loss_says_that_the_process_was_killed(environment, then):
    with holder(busy(then=then).replace("now() + 200", "now() + 600"), environment) as program:
        program.wait_until_busy()
        process = program.renewal_process()
        process.kill()
        eventually(lambda: has_ended(process))
        assert program.go_on() == "busy"
        assert program.go_on() == "Its renewal process could not take over, because it was killed by signal 9."


def test_loss_says_that_the_program_had_given_up_its_privileges(environment):
    if os.geteuid() != 0:
        pytest.skip("only root can change its user")
    script = """
    sys.setswitchinterval(1000)
    lock = LockdClient().lock("a", ttl=600)
    lock.acquire()
    ctypes.PyDLL(None).setuid(65534)
    c_call()
    print(lock._holding.lease.explain(now() + 600).advice)
    """
    with holder(script, environment) as program:
        program.wait_until_busy()
        [process] = program.children()
        eventually(lambda: has_ended(process))
        assert "the program has given up privileges" in program.go_on()


def test_processes_that_keep_failing_are_started_less_and_less_often(monkeypatch):
    class Failing:
        def __init__(self, _memory):
            starts.append(time)

        def how_it_ended(self):
            return "had failed"

        def end(self):
            pass

    starts, time = list[int](), 0
    monkeypatch.setattr(child, "Child", Failing)
    monkeypatch.setattr(launcher, "monotonic", lambda: time)
    monkeypatch.setattr(launcher, "_wrap_exit", lambda: None)
    shared = launcher.Launcher()
    while time < 200:
        shared.ensure_running()
        time += 2
    shared.close()
    assert starts == [0, 2, 4, 8, 16, 32, 64, 124, 184]
