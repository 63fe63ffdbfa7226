"""Tests `lockd explain` and `LockdClient.explain()` against a real node."""

import asyncio
import contextlib
import json
import re
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest

from lockd_client import AsyncLockdClient, LockdClient, LockdError
from tests.cli.command import run
from tests.server.calls import waiting
from tests.support.cluster import Cluster, running
from tests.support.eventually import eventually
from tests.support.node import running as running_node

AUTH = {"tokens": ({"name": "admin", "role": "admin"}, {"name": "db", "role": "lock", "prefixes": ["db/"]})}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("explain"), size=1, tls="none", auth=AUTH) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Iterator[LockdClient]:
    with cluster.client() as client:
        yield client


def explained(cluster: Cluster, *arguments: str, token: str = "admin") -> tuple[int, str, str]:
    return answered(cluster, "explain", *arguments, token=token)


def answered(cluster: Cluster, verb: str, *arguments: str, token: str) -> tuple[int, str, str]:
    credentials = cluster.secured.credentials(token)
    access = ("--cacert", str(credentials["cacert"]), "--token-file", str(credentials["token_file"]))
    result = run(cluster.nodes[1].endpoint, verb, *access, *arguments)
    return result.exit_code, result.stdout, result.stderr


class Person:
    """A thread that acquires one lock, and then waits for another until its session is closed."""

    def __init__(self, cluster: Cluster, owner: str, holds: str = "", waits: str = "") -> None:
        self.client = cluster.client()
        self._session = self.client.open_session()
        self._locks = [self.client.lock(name, owner=owner, session=self._session) for name in (holds, waits) if name]
        self._thread = threading.Thread(target=self._take)
        self._thread.start()
        if waits:
            eventually(lambda: [each for each in self.client.waiters(waits) if each.owner == owner])
        else:
            self._thread.join()

    def _take(self) -> None:
        with contextlib.suppress(LockdError):  # the session is closed while it waits
            for lock in self._locks:
                lock.acquire()

    def leave(self) -> None:
        self._session.close()
        self._thread.join()
        self.client.close()


@contextmanager
def people(cluster: Cluster, *ways: tuple[str, str, str]) -> Iterator[None]:
    """Starts a `Person` for each tuple of an owner, the lock to hold and the lock to wait for."""
    with ExitStack() as stack:
        for way in ways:
            stack.callback(Person(cluster, *way).leave)
        yield


def chain(cluster: Cluster) -> AbstractContextManager[None]:
    return people(cluster, ("carl", "c", ""), ("bob", "db/b", "c"), ("ann", "db/a", "db/b"))


def test_explain_reports_a_free_lock(cluster: Cluster) -> None:
    assert explained(cluster, "free") == (0, "", "free is free: it has no holder and no waiters\n")


@pytest.mark.slow
def test_explain_shows_holder_reason_ttl_and_waiters(cluster: Cluster, client: LockdClient) -> None:
    held = client.try_lock("db/a", ttl=100, owner="ann", reason="migration")
    with people(cluster, ("bob", "", "db/a")):
        _, stdout, _ = explained(cluster, "db/a")
    client.unlock(held.token)
    assert "db/a is held by ann for " in stdout
    assert "reason: migration" in stdout
    assert "TTL 1m40s, never renewed" in stdout
    assert "position 1: bob, exclusive, waiting for " in stdout
    assert f"ann releases it: lockd unlock db/a --token {held.token}" in stdout
    assert "unless ann renews it" in stdout


@pytest.mark.slow
def test_explain_shows_when_a_lease_was_renewed(cluster: Cluster, client: LockdClient) -> None:
    held = client.try_lock("renewed", ttl=100)

    def renewed() -> bool:
        client.renew(held.token, 100)
        return "TTL 1m40s, renewed " in explained(cluster, "renewed")[1]

    eventually(renewed)
    client.unlock(held.token)


@pytest.mark.slow
def test_explain_follows_the_wait_chain_across_locks(cluster: Cluster, client: LockdClient) -> None:
    with chain(cluster):
        code, stdout, _ = explained(cluster, "db/a")
        parsed = json.loads(explained(cluster, "db/a", "-o", "json")[1])
        found = client.explain("db/a")
    assert code == 0
    assert re.search(r"ann, who holds db/a, has been waiting \S+ for db/b:", stdout)
    assert re.search(r"bob, who holds db/b, has been waiting \S+ for c:", stdout)
    remedies = stdout.partition("What would free it:")[2]
    assert "db/a: ann continues once it gets db/b" in remedies
    assert "db/b: bob continues once it gets c" in remedies
    assert "c: an admin breaks it: lockd break c --token" in remedies
    assert [(each["holder"]["owner"], each["waits"]["name"]) for each in parsed["chain"]] == [
        ("ann", "db/b"),
        ("bob", "c"),
    ]
    assert [each.lock.holders[0].owner for each in found.chain] == ["bob", "carl"]
    assert (parsed["is_whole"], found.is_whole) == (True, True)


@pytest.mark.slow
def test_explain_warns_a_restricted_caller_that_the_result_is_incomplete(cluster: Cluster) -> None:
    with chain(cluster):
        code, stdout, _ = explained(cluster, "db/a", token="db")
    assert code == 0
    assert "db/a is held by ann" in stdout
    assert "Not all waiters could be checked" in stdout
    assert "carl" not in stdout


@pytest.mark.slow
def test_explain_has_no_doubts_for_a_restricted_caller_if_the_holder_waits_for_nothing(cluster: Cluster) -> None:
    with people(cluster, ("ann", "db/a", ""), ("carl", "c", ""), ("bob", "", "c")):
        _, stdout, _ = explained(cluster, "db/a", token="db")
    assert "db/a is held by ann" in stdout
    assert "Not all waiters" not in stdout


def test_explain_reports_a_lock_delay(cluster: Cluster, client: LockdClient) -> None:
    client.break_hold(client.try_lock("delayed", ttl=30, lock_delay=30).token, reason="for the test", stop_within=0)
    _, stdout, _ = explained(cluster, "delayed")
    assert "delayed is blocked by a lock delay" in stdout
    assert "the end of its lock delay" in stdout


@pytest.mark.slow
def test_asyncio_explain_returns_the_wait_chain(cluster: Cluster) -> None:
    async def use() -> list[str]:
        endpoints, credentials = cluster.endpoints(), cluster.secured.credentials()
        async with AsyncLockdClient(endpoints=endpoints, **credentials) as another:
            return [each.waits.name for each in (await another.explain("db/a")).chain]

    with chain(cluster):
        assert asyncio.run(use()) == ["db/b", "c"]


@pytest.mark.slow
def test_list_command_shows_only_locks_under_the_prefixes_that_the_access_token_allows(
    cluster: Cluster, client: LockdClient
) -> None:
    tokens = [client.try_lock(name, ttl=30).token for name in ("db/seen", "unseen")]
    for prefix in ("", "d"):
        code, stdout, stderr = answered(cluster, "list", prefix, "-o", "json", token="db")
        assert (code, [each["name"] for each in json.loads(stdout)["holders"]]) == (0, ["db/seen"])
        assert stderr == "showing only the prefixes that your access token allows: db/\n"
    assert answered(cluster, "list", "uns", token="db")[0] == 77
    for token in tokens:
        client.unlock(token)


@pytest.mark.slow
def test_history_of_all_locks_shows_only_the_prefixes_that_the_access_token_allows(
    cluster: Cluster, client: LockdClient
) -> None:
    for name in ("db/visible", "hidden"):
        client.unlock(client.try_lock(name, ttl=60).token)
    code, shown, _ = answered(cluster, "history", "--since", "1h", "-n", "1000", token="db")
    assert code == 0, shown
    assert "db/visible" in shown
    assert "hidden" not in shown


def test_unlock_says_that_a_lock_belongs_to_another_identity(cluster: Cluster, client: LockdClient) -> None:
    with client.lock("db/theirs", ttl=0) as lock:
        code, _, stderr = answered(cluster, "unlock", "db/theirs", "--token", str(lock.token), token="db")
        assert code == 1
        assert stderr.startswith("lockd: db/theirs was locked by another identity")
        assert f"lockd break db/theirs --token {lock.token}" in stderr


def test_unlock_of_one_name_under_a_tree_lock_suggests_releasing_the_whole_tree(cluster: Cluster) -> None:
    fence = answered(cluster, "lock", "db/tree/", "--tree", token="db")[1].strip()
    code, _, stderr = answered(cluster, "unlock", "db/tree/a", "--token", fence, token="db")
    assert answered(cluster, "unlock", "db/tree/", "--token", fence, token="db")[0] == 0
    assert code == 1
    assert "cannot be released in part" in stderr
    assert f"lockd unlock db/tree/ --token {fence}" in stderr


@pytest.mark.slow
async def test_explain_names_an_offer_that_its_node_has_not_claimed(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("lockd.machine.transaction.Transaction.claim", lambda *_: False)
    async with running_node() as node:
        token = (await node.lock("a")).token
        call = await waiting(node, "a", 1, owner="ann")
        await node.unlock(token=token)
        result = await asyncio.to_thread(run, f"127.0.0.1:{node.port}", "explain", "a")
        call.cancel()
    text = " ".join(result.stdout.split())
    assert "a has been offered to ann, but node 1, which has its call, has not claimed it yet" in text
    assert "a: the offer ends when its wait times out, or if node 1 stays silent for 10" in text
    assert "nothing is blocking it" not in text
