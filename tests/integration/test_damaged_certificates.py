"""Renews certificates under load, first with damaged files and then with files as Windows saves them.

The nodes have no folder for temporary files, which shows that no private key passes through one.
"""

import codecs
from collections.abc import Callable
from pathlib import Path

import pytest

from lockd.pki.x509 import Pair, make_ca, make_node
from lockd.private_files import NewFile, replace
from lockd_client import AsyncLockdClient, LockdClient
from tests.integration.short_waits import LIGHT_S, PacedLoad, polling_often
from tests.support.cluster import running
from tests.support.workloads import mixed

HALF = b"-----BEGIN CERTIFICATE-----\nMIIB"

DAMAGES: dict[str, Callable[[Pair, int], Pair]] = {
    "half a certificate": lambda pair, id: Pair(pair.cert[:200], pair.key),
    "half a key": lambda pair, id: Pair(pair.cert, pair.key[:100]),
    "a half-written certificate behind it": lambda pair, id: Pair(pair.cert + HALF, pair.key),
    "a half-written certificate behind the key": lambda pair, id: Pair(pair.cert, pair.key + HALF),
    "nothing": lambda pair, id: Pair(b"", b""),
    "another key": lambda pair, id: Pair(pair.cert, make_node(make_ca(), id, ["127.0.0.1"]).key),
    "the two exchanged": lambda pair, id: Pair(pair.key, pair.cert),
    "random bytes": lambda pair, id: Pair(bytes(range(256)), bytes(range(256))),
    "from another CA": lambda pair, id: make_node(make_ca(), id, ["127.0.0.1"]),
    "expired": lambda pair, id: make_node(make_ca(), id, ["127.0.0.1"], days=-1),
}


def by_windows(pem: bytes) -> bytes:
    return codecs.BOM_UTF8 + pem.replace(b"\n", b"\r\n")


@pytest.mark.slow
def test_nodes_keep_serving_when_renewed_certificate_files_are_damaged(tmp_path: Path, monkeypatch) -> None:
    """Each node tries a different damage at the same time."""
    monkeypatch.setenv("TMPDIR", str(tmp_path / "gone"))
    with running(tmp_path, 3, tls="none", under=polling_often) as cluster:
        secured = cluster.secured
        credentials = {"endpoints": cluster.endpoints(), **secured.credentials("ci")}

        def install(pairs: dict[int, Pair], expected_event: str) -> None:
            before = {id: len(cluster.nodes[id].log_events(expected_event)) for id in pairs}
            for id, pair in pairs.items():
                key, cert = secured.folder / f"node-{id}.key", secured.folder / f"node-{id}.crt"
                replace(NewFile(key, pair.key), NewFile(cert, pair.cert, 0o644))
            for id in pairs:
                cluster.wait_for_log(id, expected_event, after=before[id])

        workload = mixed(lambda: LockdClient(**credentials), lambda: AsyncLockdClient(**credentials))
        with PacedLoad(workload, interval_s=LIGHT_S) as load:
            load.wait_for_progress()
            remaining = iter(DAMAGES.values())
            while damages := dict(zip(cluster.nodes, remaining, strict=False)):
                valid = {id: make_node(secured.authority.pair, id, ["127.0.0.1"], days=90) for id in damages}
                install({id: damage(valid[id], id) for id, damage in damages.items()}, "certificates were not reloaded")
                load.wait_for_progress()
                saved = {id: Pair(by_windows(pair.cert), by_windows(pair.key)) for id, pair in valid.items()}
                install(saved, "certificates renewed")
                load.wait_for_progress()
        assert load.failures == []
        assert all(node.is_running for node in cluster.nodes.values())
        assert cluster.stop(1) == [0]
        cluster.start(1)
        cluster.wait_until_healthy()
