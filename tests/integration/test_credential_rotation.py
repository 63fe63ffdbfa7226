"""Replaces certificates, CAs and access tokens under load. No call may fail, and no lock may be lost.

Run it with --log-cli-level=INFO to see the measurements.
"""

import logging
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from lockd.private_files import NewFile, replace
from lockd_client import AsyncLockdClient, LockdClient
from lockd_client.proto import lockd_pb2, lockd_pb2_grpc
from tests.cli.command import run
from tests.integration.short_waits import LIGHT_S, UNDER_FULL_LOAD, PacedLoad
from tests.support.cluster import Cluster, new_secret, running
from tests.support.eventually import eventually
from tests.support.load import Load
from tests.support.workloads import mixed

pytestmark = pytest.mark.slow

log = logging.getLogger("figures")


TIMING = {"election_timeout_min_ms": 1500, "election_timeout_max_ms": 3000}
"""Long election timeouts, because the term must not change even on a machine that is busy with other tests."""

GRANTS: dict[str, Any] = {
    "tokens": [
        {"name": "admin", "role": "admin"},
        {"name": "ci", "role": "lock", "prefixes": ["ci/"]},
        {"name": "ci-next", "role": "lock", "prefixes": ["ci/"]},
    ]
}


class Rotation:
    """A cluster under load, whose clients read their access token and certificates from files that the test
    replaces.
    """

    def __init__(self, cluster: Cluster, load: Load, clients: Sequence[Any]) -> None:
        self.cluster, self.load, self._clients = cluster, load, clients
        self.secured = cluster.secured

    @contextmanager
    def step(self, what: str) -> Iterator[None]:
        self.load.take_longest_rounds()
        began, before = time.monotonic(), self.load.tally.calls
        yield
        self.load.wait_for_progress()
        took = time.monotonic() - began
        calls = self.load.tally.calls - before
        log.info("%s: %d calls in %.1f s; longest: %s", what, calls, took, self.load.take_longest_rounds())

    @contextmanager
    def nodes_log(self, event: str) -> Iterator[None]:
        """Waits after the block until every node has logged this event once more."""
        before = {id: len(node.log_events(event)) for id, node in self.cluster.nodes.items()}
        yield
        for id, said in before.items():
            self.cluster.wait_for_log(id, event, after=said)

    @contextmanager
    def clients_take_it(self) -> Iterator[None]:
        def editions() -> list[int]:
            return [client._credentials.version for client in self._clients]

        before = editions()
        yield
        eventually(lambda: all(map(int.__gt__, editions(), before, strict=False)))

    def renew_nodes(self) -> None:
        for id in self.cluster.nodes:
            done("certs", "node", "--cluster", str(self.cluster.file), "--id", str(id), "--renew")

    def renew_client(self) -> None:
        done("certs", "client", "operator", "--ca", str(self.secured.folder), "--renew")

    def trust(self, *authorities: Path) -> None:
        ca = self.secured.authority.ca
        replace(NewFile(ca, b"".join(path.read_bytes() for path in authorities), 0o644))


def done(*arguments: str) -> None:
    result = run(None, *arguments)
    assert result.exit_code == 0, result.output


@contextmanager
def rotation(folder: Path, client_certificates: str, interval_s: float) -> Iterator[Rotation]:
    with running(folder, tls=client_certificates, auth=GRANTS, settings=TIMING) as cluster:
        secured, clients = cluster.secured, list[Any]()
        secured.write("caller.token", secured.secret("ci"))
        credentials = {"endpoints": cluster.endpoints(), **secured.credentials("caller")}

        def made(kind: Callable[..., Any]) -> Callable[[], Any]:
            def make() -> Any:
                clients.append(kind(**credentials))
                return clients[-1]

            return make

        leader = cluster.wait_until_healthy()
        before, started = cluster.statuses(), log_of(cluster)
        with PacedLoad(mixed(made(LockdClient), made(AsyncLockdClient)), interval_s=interval_s) as load:
            load.wait_for_progress()
            yield Rotation(cluster, load, clients)
        log.info("%d calls by %d callers", load.tally.calls, len(load.rounds))
        assert load.failures == []
        assert cluster.wait_until_healthy() == leader
        assert {status.term for status in cluster.statuses().values()} == {before[leader].term}
        said = [line for line in log_of(cluster) if line not in started and line["level"] != "info"]
        assert [line for line in said if line["level"] != "warning"] == []
        log.info("warnings: %s", said)


def log_of(cluster: Cluster) -> list[dict[str, Any]]:
    return [line for node in cluster.nodes.values() for line in node.log_lines()]


class LeftBehind:
    """A client that keeps one connection to a node open, with a certificate that is never replaced."""

    def __init__(self, cluster: Cluster) -> None:
        secured = cluster.secured
        given = secured.credentials("ci", "left-behind")
        self._bearer = (("authorization", f"Bearer {secured.secret('ci')}"),)
        pems = [given[name].read_bytes() for name in ("cacert", "key", "cert")]
        self._channel = grpc.secure_channel(cluster.endpoints(1)[0], grpc.ssl_channel_credentials(*pems))
        self._ask = lockd_pb2_grpc.LockServiceStub(self._channel).IsLocked
        assert self.is_served()

    def is_served(self) -> bool:
        try:
            self._ask(lockd_pb2.IsLockedRequest(name="ci/x"), metadata=self._bearer, timeout=60)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE:
                return False
            raise
        return True

    def close(self) -> None:
        self._channel.close()


under_each_load = pytest.mark.parametrize("interval_s", [LIGHT_S, pytest.param(0.0, marks=UNDER_FULL_LOAD)])


@under_each_load
@pytest.mark.parametrize("client_certificates", ["none", "required"])
def test_no_call_fails_while_certificates_and_cas_are_rotated(
    tmp_path: Path, client_certificates: str, interval_s: float
) -> None:
    asks = client_certificates == "required"
    with rotation(tmp_path, client_certificates, interval_s) as rotating:
        with rotating.step("every node's certificate renewed"), rotating.nodes_log("certificates renewed"):
            rotating.renew_nodes()
        if asks:
            with rotating.step("the clients' certificate renewed"), rotating.clients_take_it():
                rotating.renew_client()
        folder = rotating.secured.folder
        left_behind = LeftBehind(rotating.cluster) if asks else None
        done("certs", "init", str(folder / "next"))
        old = folder / "old.crt"
        old.write_bytes(rotating.secured.authority.ca.read_bytes())
        with rotating.step("two CAs trusted"), rotating.clients_take_it(), rotating.nodes_log("certificates renewed"):
            rotating.trust(old, folder / "next" / "ca.crt")
        (folder / "next" / "ca.key").replace(folder / "ca.key")
        with rotating.step("nodes' certificates of the new CA"), rotating.nodes_log("certificates renewed"):
            rotating.renew_nodes()
        if asks:
            with rotating.step("the clients' certificate of the new CA"), rotating.clients_take_it():
                rotating.renew_client()
        with (
            rotating.step("the old CA taken away"),
            rotating.clients_take_it(),
            rotating.nodes_log("certificates renewed"),
        ):
            rotating.trust(folder / "next" / "ca.crt")
        if left_behind:
            with rotating.step("a connection ended that goes on with the old CA's certificate"):
                eventually(lambda: not left_behind.is_served())
                rotating.cluster.wait_for_log(1, "connections closed: their client certificates are no longer trusted")
            left_behind.close()


@under_each_load
def test_no_call_fails_while_access_tokens_are_rotated(tmp_path: Path, interval_s: float) -> None:
    with rotation(tmp_path, "none", interval_s) as rotating, rotating.cluster.client() as admin:
        secured, cluster = rotating.secured, rotating.cluster
        first = admin.create_token("ci", "lock", ["ci/"])
        with rotating.step("the token of a file replaced by a created one"), rotating.clients_take_it():
            secured.write("caller.token", first.secret)
        second = admin.create_token("ci", "lock", ["ci/"])
        with rotating.step("a created token replaced, and revoked once it is out of use"):
            with rotating.clients_take_it():
                secured.write("caller.token", second.secret)
            assert admin.revoke_token(first.id)
        third = admin.create_token("ci", "lock", ["ci/"])
        with rotating.step("a created token replaced, and revoked at the same moment"), rotating.clients_take_it():
            secured.write("caller.token", third.secret)
            assert admin.revoke_token(second.id)
        secret = new_secret()
        with (
            rotating.step("the file of a declared token replaced that is not in use"),
            rotating.nodes_log("access tokens reloaded"),
        ):
            secured.write("ci-next.token", secret)
        cluster.settings["auth"]["tokens"][2]["name"] = "ci"  # Two tokens with one name are the same caller.
        with rotating.step("SIGHUP, with another name for a token"), rotating.nodes_log("access tokens reloaded"):
            cluster.write_file(cluster.file)
            for node in cluster.nodes.values():
                node.send(signal.SIGHUP)
        with rotating.step("a created token replaced by a declared one"):
            with rotating.clients_take_it():
                secured.write("caller.token", secret)
            assert admin.revoke_token(third.id)
