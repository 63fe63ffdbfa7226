"""Creates CA, node and client certificates as files for tests."""

from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

from lockd.pki.x509 import Pair, make_ca, make_client, make_node


def write(folder: Path, name: str, pair: Pair) -> tuple[Path, Path]:
    """Writes a certificate and its key into the folder, and returns both paths."""
    cert, key = folder / f"{name}.crt", folder / f"{name}.key"
    cert.write_bytes(pair.cert)
    key.write_bytes(pair.key)
    key.chmod(0o600)
    return cert, key


class CertificateAuthority:
    """A new CA that writes ca.crt, node-ID.crt, client-NAME.crt and their keys into a folder."""

    def __init__(self, folder: Path, name: str = "tests") -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder, self.pair = folder, make_ca(name)
        self.ca, _ = write(folder, "ca", self.pair)

    def node(self, id: int, *hosts: str, days: float = 30) -> tuple[Path, Path]:
        return write(
            self.folder, f"node-{id}", make_node(self.pair, id, hosts or ("127.0.0.1", "localhost"), days=days)
        )

    def client(self, name: str, *, days: float = 30) -> tuple[Path, Path]:
        return write(self.folder, f"client-{name}", make_client(self.pair, name, days=days))

    def expiring_client(self, name: str) -> tuple[Path, Path]:
        """Writes a client certificate that is valid for a year, of which five days are left."""
        with patch("lockd.pki.x509.CLOCK_SKEW", timedelta(days=360)):
            return self.client(name, days=5)
