"""Runs the lockd examples in docs/clients/migrating.md, and the kazoo example too."""

import json
import re
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path
from textwrap import dedent
from typing import Any

import pytest

from lockd.config.cluster_file import parse
from lockd_client import LockdClient
from tests.client.adapters.peers import zookeeper_server
from tests.support.cluster import Cluster, running
from tests.support.examples import examples, section
from tests.support.ports import free_port

pytestmark = pytest.mark.slow

PAGE = "clients/migrating.md"
NODES = '"db1:2080", "db2:2080", "db3:2080"'


def run(example: str, write_report: Callable[[], object]) -> dict[str, Any]:
    given: dict[str, Any] = {"write_report": write_report}
    exec(example, given)
    return given


@pytest.mark.parametrize("heading", ["kazoo and ZooKeeper", "python-etcd3"])
def test_migration_examples_hold_the_lock_while_their_work_runs(
    cluster: Cluster, client: LockdClient, heading: str
) -> None:
    after = examples(PAGE, heading)[-1]
    assert NODES in after
    held: list[bool] = []
    used = run(
        after.replace(NODES, f'"{cluster.nodes[1].endpoint}"'), lambda: held.append(client.is_locked("nightly-report"))
    )
    used["client"].close()
    assert held == [True]
    assert not client.is_locked("nightly-report")


def test_the_etcd3_example_names_the_holder_after_a_timeout(
    cluster: Cluster, client: LockdClient, capsys: pytest.CaptureFixture[str]
) -> None:
    (after,) = examples(PAGE, "python-etcd3")
    impatient = after.replace(NODES, f'"{cluster.nodes[1].endpoint}"').replace("wait=60", "wait=0")
    with client.lock("nightly-report", owner="ada@host1"):
        run(impatient, lambda: pytest.fail("the report ran without the lock"))["client"].close()
    assert capsys.readouterr().out == "still held by ['ada@host1']\n"


def test_examples_for_migrating_from_go_lockd_hold_the_lock_while_their_work_runs(
    cluster: Cluster, client: LockdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Runs the examples in the section for users of the Go lockd."""
    monkeypatch.setenv("LOCKD_ENDPOINTS", cluster.nodes[1].endpoint)
    (both,) = examples(PAGE, "The Go lockd")
    held: list[bool] = []
    run(both, lambda: held.append(client.is_locked("nightly-report")))["client"].close()
    assert held == [True, True]


def test_go_lockd_example_cluster_file_is_valid() -> None:
    (text,) = re.findall(r"```yaml\n(.*?)```", section(PAGE, "The Go lockd"), re.DOTALL)
    cluster = parse(dedent(text), "cluster.yml")
    assert cluster.insecure
    assert [node.endpoint for node in cluster.nodes] == ["db1:2080", "db2:2080", "db3:2080"]


@pytest.mark.needs("ZooKeeper")
def test_kazoo_example_runs_against_zookeeper() -> None:
    before, _ = examples(PAGE, "kazoo and ZooKeeper")
    written: list[str] = []
    with zookeeper_server() as peer:
        used = run(
            before.replace("zk1:2181,zk2:2181,zk3:2181", f"{peer.host}:{peer.port}"), lambda: written.append("it")
        )
        used["zk"].close()
    assert written == ["it"]


@pytest.mark.external
def test_curl_examples_for_consul_users_acquire_renew_and_release(tmp_path: Path) -> None:
    lines = re.findall(r"^curl .*:2081.*$", section(PAGE, "Consul"), re.MULTILINE)
    http = f"127.0.0.1:{free_port()}"
    answers: list[Any] = []
    with running(tmp_path, 1, options=["--http", http]):
        for line in lines:
            token = answers[0]["token"] if answers else ""
            command = shlex.split(line.replace("127.0.0.1:2081", http).replace('"token": "1"', f'"token": "{token}"'))
            answers.append(json.loads(subprocess.run([*command, "-sS"], capture_output=True, check=True).stdout))
    assert [answer["outcome"] for answer in answers] == ["GRANTED", "RENEWED", "RELEASED"]
