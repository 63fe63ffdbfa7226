"""Tests hand-overs, freezes and `wanted` against a node process with access tokens, and in real time."""

import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from lockd_client import LockLost, PermissionDenied
from lockd_client._holds import wanted
from tests.client.modes.faults import Faults
from tests.client.programs import PATCH
from tests.support.cluster import Cluster, running
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = pytest.mark.slow

TOKENS = (
    {"name": "admin", "role": "admin"},
    {"name": "web", "role": "lock", "prefixes": ["app/"]},
    {"name": "worker", "role": "lock", "prefixes": ["app/export/"]},
)
WATCHERS_MAX = 3


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {"limits": {"watchers_max": WATCHERS_MAX}}
    with running(
        tmp_path_factory.mktemp("modes"), 1, tls="none", auth={"tokens": TOKENS}, settings=settings
    ) as cluster:
        yield cluster


def test_another_identity_can_take_over_a_lock_only_if_the_handover_ticket_names_it(cluster):
    with cluster.client(token="web") as web, cluster.client(token="worker") as worker:
        with web.lock("app/export/1") as lock:
            ticket = lock.detach(600)
        with pytest.raises(LockLost, match="another identity"):
            worker.take_over(ticket).acquire()
        with web.take_over(ticket) as lock:
            ticket = lock.detach(600, heir="worker")
        with worker.take_over(ticket) as lock:
            (holder,) = web.ask("app/export/1", reason="cancelled")
            assert lock.wanted.wait(TIMEOUT_S)
            assert (holder.identity, lock.asked.by_identity) == ("worker", "web")


def test_only_an_admin_can_thaw_the_freeze_of_another_identity(cluster):
    with cluster.client(token="web") as web, cluster.client(token="worker") as worker, cluster.client() as admin:
        web.freeze("app/export/frozen/", reason="test")
        for force, message in ((False, "was frozen by web"), (True, "requires admin")):
            with pytest.raises(PermissionDenied, match=message):
                worker.thaw("app/export/frozen/", force=force)
        assert admin.thaw("app/export/frozen/", force=True).identity == "web"


def test_explanation_of_a_blocked_lock_is_marked_incomplete_if_the_caller_may_not_see_the_blockers(cluster):
    with cluster.client(token="worker") as worker, cluster.client() as admin:
        with admin.lock("app/other"):
            freezer = threading.Thread(target=admin.freeze, args=("app/",), kwargs={"reason": "test"})
            freezer.start()
            eventually(lambda: worker.get("app/export/2").waiters)
            found = worker.explain("app/export/2")
        freezer.join(TIMEOUT_S)
        assert admin.thaw("app/")
        assert (found.beneath, found.is_whole) == ((), False)


PROGRAM = """
import ast, os, sys, threading
{patch}
from lockd_client import LockdClient

client = LockdClient(endpoints=[sys.argv[1]], timeout=60, **ast.literal_eval(sys.argv[2]))
called = threading.Event()
with client.lock("parent", ttl=600) as lock:
    lock.on_wanted(called.set)
    child = os.fork()
    if not child:
        with client.lock("child", ttl=600) as own:
            client.ask("child")
            is_correct = own.wanted.wait(60) and not lock.owned
        os._exit(0 if is_correct else 1)
    assert os.waitpid(child, 0)[1] == 0
    assert not lock.wanted.is_set()
    client.ask("parent")
    assert lock.wanted.wait(60) and called.wait(60)
    lock.downgrade()
client.close()
print("done")
"""


@pytest.mark.parametrize("library", ["threads", *PATCH])
def test_lock_holder_is_notified_of_a_release_request_after_a_fork_and_with_greenlets(cluster, library):
    credentials = {key: str(value) for key, value in cluster.secured.credentials().items()}
    program = PROGRAM.format(patch=PATCH.get(library, ""))
    command = [sys.executable, "-W", "ignore", "-c", program, cluster.nodes[1].endpoint, repr(credentials)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * TIMEOUT_S)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr


def test_lock_holder_polls_for_waiters_and_release_requests_beyond_the_watch_stream_limit(cluster, monkeypatch):
    """One name is beyond the number that a set watches, and the node rejects the watch on another."""
    monkeypatch.setattr(wanted, "WATCHES_MAX", WATCHERS_MAX)
    monkeypatch.setattr(wanted, "CHECK_S", 0.1)
    with cluster.client(timeout=TIMEOUT_S) as client:
        faults = Faults(client)
        with client.lock_all(["a", "b", "c", "d"], ttl=600) as several, client.lock("e", ttl=600) as single:
            assert not several.wanted.is_set()
            eventually(lambda: len(faults.responses("check_token")) > WATCHERS_MAX)
            assert not single.wanted.is_set()
            eventually(lambda: client.status().refused.get("watchers_max"))
            waiter = threading.Thread(target=client.lock("d").acquire)
            waiter.start()
            client.ask("e")
            assert several.wanted.wait(TIMEOUT_S)
            assert single.wanted.wait(TIMEOUT_S)
        waiter.join(TIMEOUT_S)
