"""Certificates that are renewed under load by damaged files, and then by files as Windows saves them.

The nodes have no folder for temporary files: no key passes through one.
"""

import codecs
from collections.abc import Callable
from pathlib import Path

import pytest

from lockd.pki.x509 import Pair, make_ca, make_node
from lockd.private_files import NewFile, replace
from lockd_client import AsyncLockdClient, LockdClient
from tests.support.cluster import running
from tests.support.load import Load
from tests.support.workloads import mixed

HALF = b"-----BEGIN CERTIFICATE-----\nMIIB"

DAMAGES: dict[str, Callable[[Pair], Pair]] = {
    "half a certificate": lambda pair: Pair(pair.cert[:200], pair.key),
    "half a key": lambda pair: Pair(pair.cert, pair.key[:100]),
    "a half-written certificate behind it": lambda pair: Pair(pair.cert + HALF, pair.key),
    "a half-written certificate behind the key": lambda pair: Pair(pair.cert, pair.key + HALF),
    "nothing": lambda pair: Pair(b"", b""),
    "another key": lambda pair: Pair(pair.cert, make_node(make_ca(), 1, ["127.0.0.1"]).key),
    "the two exchanged": lambda pair: Pair(pair.key, pair.cert),
    "random bytes": lambda pair: Pair(bytes(range(256)), bytes(range(256))),
    "another authority's": lambda pair: make_node(make_ca(), 1, ["127.0.0.1"]),
    "expired": lambda pair: make_node(make_ca(), 1, ["127.0.0.1"], days=-1),
}


def by_windows(pem: bytes) -> bytes:
    return codecs.BOM_UTF8 + pem.replace(b"\n", b"\r\n")


@pytest.mark.timeout(600)  # a node looks at its files every second: 45 s on a machine that is idle
def test_a_node_outlives_every_renewal(tmp_path: Path) -> None:
    without_temporary_files = ["env", f"TMPDIR={tmp_path / 'gone'}"]
    with running(tmp_path, 3, tls="none", under=lambda _: without_temporary_files) as cluster:
        secured, node = cluster.secured, cluster.nodes[1]
        credentials = {"endpoints": cluster.endpoints(), **secured.credentials("ci")}

        def put(pair: Pair) -> None:
            folder = secured.folder
            replace(NewFile(folder / "node-1.key", pair.key), NewFile(folder / "node-1.crt", pair.cert, 0o644))

        with Load(mixed(lambda: LockdClient(**credentials), lambda: AsyncLockdClient(**credentials))) as load:
            load.wait_for_progress()
            for damage in DAMAGES.values():
                right = make_node(secured.authority.pair, 1, ["127.0.0.1"], days=90)
                refused, renewed = (
                    len(node.said(event)) for event in ("certificates were not reloaded", "certificates renewed")
                )
                put(damage(right))
                cluster.wait_for_log(1, "certificates were not reloaded", after=refused)
                put(Pair(by_windows(right.cert), by_windows(right.key)))
                cluster.wait_for_log(1, "certificates renewed", after=renewed)
            load.wait_for_progress()
        assert load.failures == []
        assert node.is_running
        assert cluster.stop(1) == [0]
        cluster.start(1)
        cluster.wait_until_whole()
