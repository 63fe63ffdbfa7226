"""Creates a CA and issues certificates as files. Existing files are replaced only when renewal is requested."""

import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from lockd.pki.checks import subject_names
from lockd.pki.x509 import CannotIssue, Pair, make_ca, make_client, make_node
from lockd.private_files import NewFile, replace, write_new
from lockd_client._config import files

_CERT_MODE = 0o644


@dataclass(frozen=True, slots=True)
class PairPaths:
    """Contains the paths of a certificate and its private key."""

    cert: Path
    key: Path

    @classmethod
    def named(cls, folder: Path, name: str) -> PairPaths:
        return cls(folder / f"{name}.crt", folder / f"{name}.key")

    @classmethod
    def of_ca(cls, cert: Path) -> PairPaths:
        """Returns the paths of a CA, whose key is next to its certificate with the suffix `.key`.

        Raises CannotIssue if the certificate's own name ends in `.key`.
        """
        key = cert.with_suffix(".key")
        if key == cert:
            raise CannotIssue(f"{cert} cannot be a CA certificate, because the CA's key would have the same name")
        return cls(cert, key)

    def exists(self) -> bool:
        """Returns whether both files exist. Raises CannotIssue if only one of them does."""
        existing = [path for path in (self.cert, self.key) if path.exists()]
        if len(existing) == 1:
            missing = self.key if existing == [self.cert] else self.cert
            raise CannotIssue(
                f"{existing[0]} exists but {missing} does not; they are created together. Move it away first"
            )
        return bool(existing)


@dataclass(frozen=True, slots=True)
class FileResult:
    """Reports what was done to one file: `done` is "made", "renewed" or "left alone". `note` is an optional remark."""

    path: Path
    done: str
    note: str = ""


def left_alone(paths: PairPaths) -> list[FileResult]:
    return [FileResult(paths.cert, "left alone"), FileResult(paths.key, "left alone")]


def create_ca(paths: PairPaths) -> list[FileResult]:
    """Creates a CA at these paths unless one already exists. Raises CannotIssue or OSError on failure."""
    if paths.exists():
        return left_alone(paths)
    name = f"lockd CA {datetime.now(UTC):%Y-%m-%d %H:%M} {secrets.token_hex(4)}"  # OpenSSL confuses CAs of one name.
    return _write(paths, make_ca(name), renew=False)


def issue_node(
    ca_paths: PairPaths, paths: PairPaths, id: int, hosts: Sequence[str], *, days: float, renew: bool = False
) -> list[FileResult]:
    """Issues a node certificate and key. Existing files are replaced only if `renew` is true.

    Raises CannotIssue if the CA is unusable, and OSError if the files exist or cannot be written.
    """
    return _issue(ca_paths, paths, lambda ca: make_node(ca, id, hosts, days=days), renew)


def hosts_in(cert: Path) -> list[str]:
    """Returns the host names and addresses in a certificate file, or none if the file is missing or damaged."""
    try:
        _, names, addresses = subject_names(x509.load_pem_x509_certificate(files.read(cert)))
    except FileNotFoundError, ValueError:
        return []
    return [*sorted(names), *sorted(addresses)]


def issue_client(
    ca_paths: PairPaths, paths: PairPaths, name: str, *, days: float, renew: bool = False
) -> list[FileResult]:
    """Issues a client certificate and key, with the same options and errors as issue_node()."""
    return _issue(ca_paths, paths, lambda ca: make_client(ca, name, days=days), renew)


def _issue(ca_paths: PairPaths, paths: PairPaths, make: Callable[[Pair], Pair], renew: bool) -> list[FileResult]:
    if paths.exists() and not renew:
        raise FileExistsError(f"{paths.cert} already exists; --renew replaces it and its key")
    if not ca_paths.key.exists():
        raise CannotIssue(f"{ca_paths.key} does not exist: issue certificates on the host that has the CA's key")
    try:
        ca = Pair(
            files.pem(files.read(ca_paths.cert), "CERTIFICATE"),
            files.pem(files.read(ca_paths.key), "PRIVATE KEY"),
        )
        pair = make(ca)
    except files.BadFile as error:
        raise CannotIssue(f"a file of the CA {ca_paths.cert} {error}") from error
    except CannotIssue as error:
        raise CannotIssue(f"the CA {ca_paths.cert} cannot issue certificates: {error}") from error
    return _write(paths, pair, renew=renew)


def _write(paths: PairPaths, pair: Pair, *, renew: bool) -> list[FileResult]:
    """Writes the key and then the certificate. A node that reads them in between sees a mismatch and retries."""
    new = NewFile(paths.key, pair.key), NewFile(paths.cert, pair.cert, _CERT_MODE)
    done = "renewed" if renew and paths.cert.exists() else "made"
    if renew:
        replace(*new)
    else:
        write_new(*new)
    until = x509.load_pem_x509_certificate(pair.cert).not_valid_after_utc
    return [FileResult(paths.cert, done, f"valid until {until:%Y-%m-%d}"), FileResult(paths.key, done)]
