"""Tests issuing certificates from a CA whose files were saved again in another encoding."""

from pathlib import Path

import pytest

from lockd.pki.files import read
from lockd.pki.issuing import PairPaths, create_ca, issue_node
from lockd.pki.x509 import CannotIssue


def test_ca_saved_as_utf16_can_issue_certificates(tmp_path: Path) -> None:
    authority, node = PairPaths.named(tmp_path, "ca"), PairPaths.named(tmp_path, "node-1")
    create_ca(authority)
    clean = authority.key.read_bytes()
    for path in (authority.cert, authority.key):
        path.write_bytes(path.read_text().replace("\n", "\r\n").encode("utf-16"))
    issue_node(authority, node, 1, ["127.0.0.1"], days=90)
    assert read(authority.cert, node.cert, node.key, 1, "127.0.0.1")
    authority.key.write_bytes(clean[:80])
    with pytest.raises(CannotIssue, match="a file of the CA .*ca.crt is cut off: a block has no -----END"):
        issue_node(authority, node, 1, ["127.0.0.1"], days=90, renew=True)
