"""Tests `lockd run` with semaphores, tree locks, take-overs and requests to release the lock."""

from contextlib import closing
from pathlib import Path

import pytest

from lockd_client import LockdClient
from tests.cli.shell import Shell, finish
from tests.support.cluster import running
from tests.support.eventually import eventually

pytestmark = pytest.mark.slow

JOBS_PER_WORKER = 2

LISTENER = """
trap 'echo wanted; touch wanted' USR1
trap 'echo asked; touch asked' USR2
touch listening
until [ -e go ]; do sleep 0.05; done 2>/dev/null
exit 0  # The status of the loop is that of its last sleep, which a signal may have killed.
"""

USE_SLOTS = """
# Creating a directory fails if another job has the same slot.
for slot in $(echo "$LOCKD_SLOTS" | tr , ' '); do mkdir "$1.$slot" || exit 9; done
echo "$1 $LOCKD_SLOTS" >> log
await killed
sleep 0.2
for slot in $(echo "$LOCKD_SLOTS" | tr , ' '); do rmdir "$1.$slot"; done
"""


def test_run_passes_semaphore_slot_numbers_in_the_commands_environment(sh: Shell, lockd_client: LockdClient) -> None:
    with lockd_client.semaphore("gpu", slots=8):
        script = "lockd run gpu --slots 8 --take 2 --slot-of copy=4 -- printenv LOCKD_NAME LOCKD_SLOTS"
        assert sh.run(script) == (0, "gpu\ncopy\n1,2\n0\n", "")
    assert not list(lockd_client.list())


def test_run_accepts_a_lock_handover_ticket_only_once(sh: Shell, lockd_client: LockdClient) -> None:
    ticket = lockd_client.try_lock("export", ttl=600).token
    script = f"lockd run --take-over {ticket} -E 7 -- printenv LOCKD_NAME LOCKD_FENCE"
    assert sh.run(script) == (0, f"export\n{ticket + 1}\n", "")
    assert not lockd_client.is_locked("export")
    code, stdout, stderr = sh.run(script)
    assert (code, stdout) == (7, "")
    assert f"ticket {ticket} holds no lock" in stderr


def test_run_signals_the_command_once_for_a_waiter_and_once_for_a_release_request(
    sh: Shell, lockd_client: LockdClient
) -> None:
    (sh.folder / "listener").write_text(LISTENER)
    holder = sh.start("exec lockd run db/ --tree --when-wanted usr1 --when-asked SIGUSR2 -- sh listener")
    eventually((sh.folder / "listening").exists)
    waiter = sh.start("exec lockd run db/index -- echo next")
    eventually((sh.folder / "wanted").exists)
    assert not (sh.folder / "asked").exists()
    lockd_client.ask("db/index", reason="deploy", owner="ops")
    eventually((sh.folder / "asked").exists)
    (sh.folder / "go").touch()
    code, stdout, stderr = finish(holder)
    assert (code, stdout) == (0, "wanted\nasked\n")
    assert [line.split(": ", 2)[2] for line in stderr.splitlines()] == [
        "db/ is wanted by a waiter: sending SIGUSR1 to sh",
        "db/ was asked for by ops (deploy): sending SIGUSR2 to sh",
    ]
    assert finish(waiter) == (0, "next\n", "")


@pytest.mark.forked_lockd
def test_nested_lockd_run_is_not_blocked_by_a_pending_prefix_freeze(sh: Shell, lockd_client: LockdClient) -> None:
    job = sh.start("lockd run db/a --slots 2 -- sh -c 'await go; lockd run db/b -- printenv LOCKD_SLOTS'")
    eventually(lambda: lockd_client.is_locked("db/a"))
    freeze = sh.start("lockd freeze db/ --reason swap")
    eventually(lambda: lockd_client.get("db/b").waiters)
    (sh.folder / "go").touch()
    assert finish(job) == (0, "0\n", "")
    assert finish(freeze)[0] == 0


def test_no_slot_is_held_twice_while_the_leader_is_killed(tmp_path: Path) -> None:
    workers = [
        "lockd run gpu --slots 5 --take 4 -- sh use gpu",
        "lockd run gpu --slots 5 --take 2 -- sh use gpu",
        "lockd run gpu --slots 5 -- sh use gpu",
        "lockd run gpu --slots 5 -- sh use gpu",
        "lockd run db/target --slot-of gpu=5 -- sh use gpu",
    ]
    (tmp_path / "use").write_text(USE_SLOTS)
    with running(tmp_path / "cluster") as cluster, closing(Shell(tmp_path, ",".join(cluster.endpoints()))) as sh:
        started = [sh.start(f"for _ in $(seq {JOBS_PER_WORKER}); do {worker} || exit; done") for worker in workers]
        with cluster.client() as client:
            eventually(lambda: (tmp_path / "log").exists() and client.get("gpu").waiters)
            cluster.kill(cluster.wait_for_leader())
            (tmp_path / "killed").touch()
            assert [finish(each) for each in started] == [(0, "", "")] * len(workers)
            assert not list(client.list())
    used = [line.split()[1].split(",") for line in (tmp_path / "log").read_text().splitlines()]
    assert sorted(map(len, used)) == sorted([4, 2, 1, 1, 1] * JOBS_PER_WORKER)
    assert {slot for slots in used for slot in slots} <= set("01234")
