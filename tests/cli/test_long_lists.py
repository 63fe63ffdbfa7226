"""Tests that the client and the commands reach every holder and waiter of a lock that fills several pages."""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from lockd_client import AsyncLockdClient, LockdClient
from lockd_client._ensembl import resources
from lockd_client.proto import lockd_pb2 as pb
from tests.cli.command import run
from tests.support.cluster import Cluster, running
from tests.support.node import running as running_node

pytestmark = pytest.mark.slow

HOLDERS = 1_010


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("lists"), size=1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(cluster: Cluster) -> Iterator[LockdClient]:
    with cluster.client() as client:
        yield client


@pytest.fixture(scope="module")
def tokens(client: LockdClient) -> list[int]:
    with ThreadPoolExecutor(50) as pool:
        return sorted(pool.map(lambda _: client.try_lock("ref", shared=True, ttl=0).token, range(HOLDERS)))


def test_client_returns_every_holder(client, tokens):
    assert [each.token for each in client.holders("ref")] == tokens
    assert [each.token for each in client.get("ref", limit=None).holders] == tokens
    assert [each.token for each in client.list("ref")] == tokens
    assert [each.resource_lock_id for each in client._transport.run(resources.locks_of(None, "ref", None))] == tokens


def test_conflict_of_a_resource_lock_does_not_take_the_named_holders_for_all(client, tokens):
    with pytest.raises(resources.LockException, match=r"at least 29 more$"):
        client._transport.run(resources.acquire_lock("me", "ref", "write", client.unlock))


@pytest.mark.parametrize("command", ["info", "list"])
def test_command_shows_every_holder(cluster, tokens, command):
    shown = run(cluster.nodes[1].endpoint, command, "ref", "-o", "json")
    assert [each["token"] for each in json.loads(shown.stdout)["holders"]] == tokens


def test_commands_find_a_hold_beyond_the_first_page_by_its_token(cluster, client, tokens):
    endpoint, last = cluster.nodes[1].endpoint, str(client.try_lock("ref", shared=True, ttl=0, owner="last").token)
    other = str(client.try_lock("reference", ttl=0).token)
    assert run(endpoint, "break", "ref", "--token", other, "--reason", "why", "--yes").exit_code == 1
    assert run(endpoint, "unlock", "reference", "--token", other).exit_code == 0
    assert "held shared by last" in run(endpoint, "ask", "ref", "--token", last, "--reason", "why").stdout
    assert run(endpoint, "break", "ref", "--token", last, "--reason", "why", "--yes").exit_code == 0
    assert len(client.holders("ref")) == len(tokens)


def test_refused_conversion_says_that_more_holders_may_block_it(cluster, tokens):
    refused = run(cluster.nodes[1].endpoint, "convert", "ref", "--token", str(tokens[0]))
    assert "There may be more:\nlockd list ref" in refused.stderr


def test_explain_has_no_doubts_about_many_holders_while_nobody_waits(client, tokens):
    assert client.explain("ref").is_whole


def test_ask_reaches_every_holder(cluster, client, tokens):
    assert run(cluster.nodes[1].endpoint, "ask", "ref", "--reason", "why").exit_code == 0
    assert [each.token for each in client.holders("ref") if each.asked] == tokens


async def test_client_returns_every_waiter():
    waits = [pb.Operation(id=n + 1, lock=pb.LockRequest(name="a", wait_ms=-1)) for n in range(HOLDERS)]
    async with running_node() as node, AsyncLockdClient(port=node.daemon.port) as client:
        await node.lock("a")
        async with node.stream(*waits):
            await node.waiters("a", HOLDERS)
            assert [each.position async for each in client.waiters()] == list(range(HOLDERS))
            assert [each.position for each in (await client.get("a", limit=None)).waiters] == list(range(HOLDERS))
