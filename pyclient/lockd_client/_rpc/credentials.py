"""Loads a client's access token and TLS certificates, and reloads them when their files change.

New contents are used only once they are valid as a whole. Until then the old ones stay in use, so a half-written file,
or a certificate whose key has not arrived yet, does no harm.
"""

import os
import ssl
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from lockd_client._config import files
from lockd_client._config.endpoints import is_loopback
from lockd_client._config.settings import Settings, checked_token
from lockd_client._grpc import tls
from lockd_client._grpc.tls import Pem
from lockd_client._rpc.retry import RECONNECT, Failure
from lockd_client.errors import InvalidArgument

RELOAD_S = 1.0
"""The interval at which the files are checked for changes while the client is connected."""

WEAKNESSES = {
    "EE_KEY_TOO_SMALL": "has a key that is too weak for this host's OpenSSL: reissue it with a P-256 or RSA-3072 key",
    "CA_KEY_TOO_SMALL": (
        "comes from a CA whose key is too weak for this host's OpenSSL: replace that CA with one that has a P-256 or "
        "RSA-3072 key"
    ),
    "CA_MD_TOO_WEAK": (
        "or an intermediate CA's is signed with a hash that is too weak for this host's OpenSSL, such as SHA-1: "
        "reissue it with SHA-256"
    ),
}
"""What to say about a certificate that OpenSSL finds too weak, by OpenSSL's name for the reason."""


class _Reloadable[T]:
    """A value that is read from a group of files, and read again when any of them changes."""

    def __init__(self, paths: tuple[Path, ...], read: Callable[[], T]) -> None:
        self._paths = paths
        self._read = read
        self._seen = self._signatures()
        self.value = read()

    def renew(self) -> bool:
        """Rereads the files if they have changed, and returns whether that produced a new, valid value."""
        stamps = self._signatures()
        if stamps == self._seen:
            return False
        try:
            value = self._read()
        except InvalidArgument:
            return False
        if stamps != self._signatures():  # the files are being written right now
            return False
        self._seen = stamps
        if value == self.value:
            return False
        self.value = value
        return True

    def _signatures(self) -> tuple[tuple[int, int, int] | None, ...]:
        return tuple(_signature(path) for path in self._paths)


class Credentials:
    """A client's current access token and TLS files. It is not thread-safe.

    `version` increases each time the token or a certificate changes. The constructor raises InvalidArgument if a file
    is unusable, or if the token would be sent without TLS.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._token: _Reloadable[str | None] = _Reloadable(_given(settings.token_file), self._read_token)
        paths = _given(settings.cacert, settings.cert, settings.key)
        self._pem: _Reloadable[Pem | None] = _Reloadable(paths, self._read_pem)
        self.version = 0
        self.has_files = bool(_given(settings.token_file) + paths)
        for endpoint in settings.endpoints:
            self.check(endpoint)

    def reload(self) -> int:
        """Reloads the files that have changed, and returns the current version of the credentials."""
        if self.has_files:
            changed = [self._token.renew(), self._pem.renew()]
            self.version += any(changed)
        return self.version

    @property
    def metadata(self) -> tuple[tuple[str, str], ...] | None:
        """The gRPC metadata that carries the access token, or None if there is no token."""
        token = self._token.value
        return None if token is None else (("authorization", f"Bearer {token}"),)

    @property
    def pem(self) -> Pem | None:
        """The contents of the TLS files, or None if TLS is off."""
        return self._pem.value

    def may_send_to(self, endpoint: str) -> bool:
        """Returns whether the client may connect to an endpoint without exposing its access token."""
        return (
            self._pem.value is not None or self._token.value is None or self._settings.insecure or is_loopback(endpoint)
        )

    def check(self, endpoint: str) -> None:
        """Raises InvalidArgument if connecting to an endpoint would send the access token in clear text."""
        if not self.may_send_to(endpoint):
            names = self._settings.names
            name = names["token" if self._settings.token is not None else "token_file"]
            raise InvalidArgument(
                f"{name} would be sent to {endpoint} in clear text: set cacert (LOCKD_CACERT) for TLS, or "
                "insecure=True (LOCKD_INSECURE=1, --insecure) on a trusted network"
            )

    def classify(self, failure: Failure, edition: int) -> Failure:
        """Turns an authentication failure into a request to reconnect, if the credentials have changed since `edition`.

        The rejected call had no effect, and the node may accept the new credentials.
        """
        if failure.code != "UNAUTHENTICATED" or self.reload() <= edition:
            return failure
        return replace(failure, code="UNAVAILABLE", reason=RECONNECT)

    def _read_token(self) -> str | None:
        path = self._settings.token_file
        if path is None:
            return self._settings.token
        name = f"{self._settings.names['token_file']}: {path}"
        return checked_token(files.secret(_content(path, name)).decode("utf-8", "replace"), name)

    def _read_pem(self) -> Pem | None:
        settings = self._settings
        if settings.cacert is None:
            return None
        name = f"{settings.names['cacert']}: {settings.cacert}"
        cacert = _pem(settings.cacert, name, "CERTIFICATE")
        try:
            context = tls.new_context(cacert.decode())
        except (ssl.SSLError, ValueError) as error:
            raise InvalidArgument(f"{name} contains no PEM certificates") from error
        if settings.cert is None or settings.key is None:
            return Pem(context, cacert)
        name = f"{settings.names['cert']}: {settings.cert}"
        key_name = f"{settings.names['key']}: {settings.key}"
        cert, key = _pem(settings.cert, name, "CERTIFICATE"), _pem(settings.key, key_name, "PRIVATE KEY")
        try:
            files.load_chain(context, cert, key, password="")
        except ssl.SSLError as error:
            if error.reason == "KEY_VALUES_MISMATCH":
                raise InvalidArgument(f"{key_name} is not the key of the certificate in {name}") from error
            if error.reason in WEAKNESSES:
                raise InvalidArgument(f"the certificate in {name} {WEAKNESSES[error.reason]}") from error
            raise InvalidArgument(f"{name} or {key_name} is not PEM, or the key has a password") from error
        except files.BadFile as error:
            raise InvalidArgument(f"{key_name} {error}") from error
        except OSError as error:
            raise InvalidArgument(f"{name}: {error.strerror}") from error
        return Pem(context, cacert, cert, key)


def _given(*paths: Path | None) -> tuple[Path, ...]:
    return tuple(path for path in paths if path is not None)


def _signature(path: Path) -> tuple[int, int, int] | None:
    """Returns a file's modification time, size and inode, or None if the file cannot be examined."""
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino


def _content(path: Path, name: str) -> bytes:
    try:
        return files.read(path)
    except OSError as error:
        raise InvalidArgument(f"{name}: {error.strerror}") from error


def _pem(path: Path, name: str, kind: str) -> bytes:
    try:
        return files.pem(_content(path, name), kind)
    except files.BadFile as error:
        raise InvalidArgument(f"{name} {error}") from error
