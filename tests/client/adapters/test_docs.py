"""Runs the documented example of each drop-in replacement, with only host and directory names changed."""

from pathlib import Path
from typing import Any

import pytest
import redis

from lockd_client import LockdClient
from lockd_client.distributed_lock.choice import CHOICE
from tests.client.adapters.peers import Peer
from tests.support.cluster import Cluster
from tests.support.examples import examples

pytestmark = pytest.mark.slow

THREE = "db1:2080,db2:2080,db3:2080"


@pytest.fixture(autouse=True)
def _here(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOCKD_ENDPOINTS", cluster.nodes[1].endpoint)


@pytest.mark.parametrize(("page", "heading"), [("workflows/ensembl.md", ""), ("clients/migrating.md", "tooz")])
def test_documented_adapter_examples_with_a_lockd_url_run_against_a_cluster(
    cluster: Cluster, client: LockdClient, page: str, heading: str
) -> None:
    (example,) = examples(page, heading)
    assert THREE in example
    exec(example.replace(THREE, cluster.nodes[1].endpoint), {})
    assert not list(client.list())


def test_redis_py_example_holds_a_lockd_lock(client: LockdClient, one_redis: Peer) -> None:
    (example,) = examples("clients/migrating.md", "redis-py")
    example = example.replace("redis.Redis()", f"redis.Redis(port={one_redis.port})")
    seen: list[bool] = []
    given: dict[str, Any] = {"look": lambda: seen.append(client.is_locked("nightly-report"))}
    exec(example.replace("    ...\n", "    look()\n"), given)
    assert seen == [True]
    assert isinstance(given["r"], redis.Redis)
    given["r"].close()


def test_distributed_lock_example_runs_on_the_file_backend(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "locking.yml").write_text("[{type: file}]")
    monkeypatch.setenv("ISF_DISTRIBUTED_LOCK_CONFIG", str(tmp_path / "locking.yml"))
    (example,) = examples("clients/migrating.md", "distributed_lock")
    exec(example.replace("/data/", f"{tmp_path}/"), {})
    assert (tmp_path / ".results.lock").exists()
    CHOICE.forget()
