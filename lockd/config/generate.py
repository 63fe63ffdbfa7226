"""Creates the missing files that a cluster file names: certificates, the peer secret and the secrets of tokens."""

import os
import secrets
import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from lockd.config.cluster_file import parse, read_cluster
from lockd.config.load import check_certificates, resolve
from lockd.config.secret import FIELDS, new_secret, read_peer_secrets
from lockd.config.security import read_tokens
from lockd.config.validate import HOST, is_loopback
from lockd.config.values import ConfigError, Flags, NodeAddress
from lockd.pki.issuing import FileResult, PairPaths, create_ca, issue_node, left_alone
from lockd.pki.x509 import NODE_DAYS
from lockd.private_files import NewFile, write_new

TOKEN_PREFIX = "lockd_"  # noqa: S105  # It lets people and secret scanners recognise a lockd token.
_TOKEN_BYTES = 32


class ClusterCertificates:
    """Manages the certificate and secret files that one cluster file names, any of which may be missing.

    The constructor raises ConfigError if the cluster file itself is invalid.
    """

    def __init__(self, path: Path) -> None:
        self._cluster = parse(read_cluster(path), str(path))
        self._source = self._cluster.source
        self._configs = {
            # The listen address and the data directory do not matter here. `serve` checks them.
            node.id: resolve(
                self._cluster,
                Flags(cluster=path, id=node.id, data_dir=Path(), insecure=True),
                os.environ,
                lambda _: False,
            )
            for node in self._cluster.nodes
        }

    def ca_paths(self) -> PairPaths:
        """Returns the paths of the cluster's CA. Raises ConfigError unless all nodes share one, and may raise
        CannotIssue.
        """
        ca_files = {config.tls.ca for config in self._configs.values() if config.tls is not None}
        if not ca_files:
            raise ConfigError("tls", "is missing; it must name the certificate files", self._source)
        if len(ca_files) > 1:
            raise ConfigError("tls.ca", "differs between nodes; all nodes must share one CA", self._source)
        return PairPaths.of_ca(ca_files.pop())

    def node(self, id: int) -> tuple[PairPaths, tuple[str, ...]]:
        """Returns the paths of a node's certificate and key, and the host names that the certificate must include.

        Raises ConfigError if the node is not listed or TLS is not configured.
        """
        config = self._configs.get(id)
        if config is None:
            known = ", ".join(map(str, self._configs))
            raise ConfigError("--id", f"{id} is not a listed node; the nodes are {known}", self._source)
        if config.tls is None:
            raise ConfigError("tls", "is missing; it must name the certificate files", self._source)
        return PairPaths(config.tls.cert, config.tls.key), _hosts(config.me)

    def make_missing(self) -> Iterator[FileResult]:
        """Creates the missing files, and yields a result for every file, whether it was created or already existed.

        The configuration is checked before anything is created. Raises ConfigError, CannotIssue or OSError on failure.
        """
        first = next(iter(self._configs.values()))
        peer_secrets = {field: path for field, path in zip(FIELDS, first.peer_secret_files, strict=True) if path}
        tokens = [token.file for token in first.auth.tokens if token.file is not None] if first.auth else []
        if first.tls is None and not peer_secrets and not tokens:
            raise ConfigError(
                "tls", "is missing, and so are peer_secret_file and auth: there is nothing to create", self._source
            )
        self._check_distinct_files(peer_secrets)
        if first.tls is not None:
            yield from self._certificates()
        for path in peer_secrets.values():
            yield _secret(path, new_secret)
        for path in tokens:
            yield _secret(path, new_token)

    def errors(self) -> list[str]:
        """Returns the errors that `lockd serve` would report for the files, which may be a mix of old and new ones."""
        errors: list[str] = []
        checks: list[Callable[[], object]] = [partial(check_certificates, each) for each in self._configs.values()]
        first = next(iter(self._configs.values()))
        checks.append(partial(read_peer_secrets, first))
        if first.auth is not None:
            checks.append(partial(read_tokens, first.auth, self._source))
        for check in checks:
            try:
                check()
            except ConfigError as error:
                errors.append(str(error))
        return errors

    def _certificates(self) -> Iterator[FileResult]:
        ca = self.ca_paths()
        nodes = {id: self.node(id) for id in self._configs}
        missing = [id for id, (paths, _) in nodes.items() if not paths.exists()]
        if ca.cert.exists() and not ca.key.exists() and not missing:
            yield FileResult(ca.cert, "left alone")  # its key is kept elsewhere, and not needed
        elif ca.cert.exists() and not ca.key.exists():
            ids = ", ".join(map(str, missing))
            raise ConfigError(
                "tls.ca",
                f"{ca.cert} exists but {ca.key} does not: issue the certificates of nodes {ids} "
                "on the host that has that key. To start over, move the certificate away",
                self._source,
            )
        else:
            yield from create_ca(ca)
        for id, (paths, hosts) in nodes.items():
            if id in missing:
                yield from issue_node(ca, paths, id, hosts, days=NODE_DAYS)
            else:
                yield from left_alone(paths)

    def _check_distinct_files(self, peer_secrets: dict[str, Path]) -> None:
        """Checks that no two settings name the same file, and raises ConfigError otherwise."""
        uses: list[tuple[str, Path]] = []
        first = next(iter(self._configs.values()))
        if first.tls is not None:
            ca = self.ca_paths()
            uses += [("tls.ca", ca.cert), ("the key of tls.ca", ca.key)]
        for id, config in self._configs.items():
            if config.tls is not None:
                uses += [(f"tls.cert of node {id}", config.tls.cert), (f"tls.key of node {id}", config.tls.key)]
        uses += peer_secrets.items()
        for index, token in enumerate(first.auth.tokens if first.auth else ()):
            if token.file is not None:
                uses.append((f"auth.tokens[{index}].file", token.file))
        seen: dict[Path, str] = {}
        for use, path in uses:
            other = seen.setdefault(Path(os.path.abspath(path)), use)
            if other != use:
                raise ConfigError(
                    use,
                    f"{path} is also used as {other}; put {{id}} in the tls paths, or create the files for one "
                    "node at a time with: lockd certs node",
                    self._source,
                )


def new_token() -> bytes:
    """Returns a new random access token, as the content of a token file."""
    return f"{TOKEN_PREFIX}{secrets.token_urlsafe(_TOKEN_BYTES)}\n".encode()


def _secret(path: Path, make: Callable[[], bytes]) -> FileResult:
    if path.exists():
        return FileResult(path, "left alone")
    write_new(NewFile(path, make()))
    return FileResult(path, "made")


def _hosts(node: NodeAddress) -> tuple[str, ...]:
    """Returns the names for a node's certificate.

    A loopback host also gets the usual loopback names. A wildcard address gets those and this machine's host name.
    """
    if node.host in ("0.0.0.0", "::"):  # noqa: S104  # compared, not bound
        here = socket.gethostname()
        return (*((here,) if HOST.fullmatch(here) else ()), "localhost", "127.0.0.1")
    if is_loopback(node.host):
        return tuple(dict.fromkeys((node.host, "localhost", "127.0.0.1")))
    return (node.host,)
