"""Provides the shared secret with which nodes authenticate each other.

It is read from a file, or generated once per user for a cluster on loopback. While it is being replaced, a node has a
second one.
"""

import secrets
import stat
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from lockd.config.values import Config, ConfigError
from lockd.private_files import NewFile, NotPrivate, read_private, write_new
from lockd_client._config import files

FIELD, NEXT_FIELD = FIELDS = "peer_secret_file", "next_peer_secret_file"
SECRET_BYTES_MIN = 16
SECRET_BYTES = 32

_NOT_MINE = stat.S_IRWXG | stat.S_IRWXO


def new_secret() -> bytes:
    """Returns a new random peer secret, as the content of a secret file."""
    return secrets.token_hex(SECRET_BYTES).encode() + b"\n"


def checked_secret(text: bytes, field: str, source: str) -> bytes:
    """Returns the secret as files.secret() normalises it. Raises ConfigError if it is too short."""
    secret = files.secret(text)
    if len(secret) < SECRET_BYTES_MIN:
        raise ConfigError(field, f"has {len(secret)} bytes; the minimum is {SECRET_BYTES_MIN}", source)
    return secret


def read_file(path: Path, field: str, source: str, *, may_be_public: bool = False) -> tuple[bytes, tuple[str, ...]]:
    """Returns the content of a private file, and any warnings about its permissions.

    Raises ConfigError if it cannot be read, or if all users have access to it and `may_be_public` is false.
    """
    try:
        content, warnings = read_private(path, may_be_public=may_be_public)
    except NotPrivate as error:
        raise ConfigError(field, str(error), source) from error
    except OSError as error:
        raise ConfigError(field, f"{path}: {error.strerror}", source) from error
    return content, tuple(f"{field}: {warning}" for warning in warnings)


def is_open(config: Config) -> bool:
    """Returns whether all users can administer the cluster through its client port, and so may read its peer secret.

    Docker Compose needs this, since it mounts the file with the owner that it has on the host.
    """
    return config.insecure and config.tls is None and config.auth is None


def read_peer_secrets(config: Config) -> tuple[Config, tuple[str, ...]]:
    """Returns the configuration with the current content of its peer secret files, and any warnings.

    Raises ConfigError if a file is unreadable, public or too short.
    """
    found: dict[str, bytes] = {}
    warnings: tuple[str, ...] = ()
    for field, path in zip(FIELDS, config.peer_secret_files, strict=True):
        if path is not None:
            text, more = read_file(path, field, config.source, may_be_public=is_open(config))
            found[field] = checked_secret(text, field, config.source)
            warnings += more
    secret, next_secret = found.get(FIELD, config.peer_secret), found.get(NEXT_FIELD, b"")
    return replace(config, peer_secret=secret, next_peer_secret=b"" if next_secret == secret else next_secret), warnings


def users_secret(folder: Path) -> bytes:
    """Returns this user's default peer secret, and creates it on first use. Raises ConfigError if that fails.

    Nodes that start at the same time end up with the same secret.
    """
    path = folder / "peer-secret"
    try:
        if not path.exists():
            with suppress(FileExistsError):
                write_new(NewFile(path, new_secret()))
        text, mode = files.read(path), stat.S_IMODE(path.stat().st_mode)
    except OSError as error:
        raise ConfigError(
            FIELD, f"is not configured, and {path} cannot be used: {error.strerror}; name a file in cluster.yml"
        ) from error
    if mode & _NOT_MINE:
        raise ConfigError(FIELD, f"{path} is accessible to other users (mode {mode:04o}); run: chmod 600 {path}")
    return checked_secret(text, str(path), "")
