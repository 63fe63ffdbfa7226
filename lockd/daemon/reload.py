"""Reloads a running node's certificates, peer secrets and declared access tokens when their files change.

It also logs a daily warning when the node's certificate is about to expire.
"""

from collections.abc import Callable, Sequence
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import structlog

from lockd.config import Auth, Config, ConfigError, read_peer_secrets, read_tokens
from lockd.pki.checks import CertificateError
from lockd.pki.files import FileWatcher, Material, read

log = structlog.get_logger("lockd")

REMINDED_EVERY = timedelta(days=1)


def _now() -> datetime:
    return datetime.now(UTC)


class Reloader:
    """Watches the certificate, secret and token files and applies their changes. Invalid files are ignored until they
    are fixed.
    """

    def __init__(
        self,
        config: Config,
        apply_certificates: Callable[[Material], None],
        apply_auth: Callable[[Auth], None],
        apply_peer_secrets: Callable[[bytes, bytes], None],
        now: Callable[[], datetime] = _now,
    ):
        """Reads the node's certificates and starts watching their files. Raises CertificateError if they are unusable.

        `apply_certificates` is called with new certificates, and must change nothing if it raises CertificateError.
        `apply_auth` is called with the `auth` section and the current hashes of its tokens. `apply_peer_secrets` is
        called with the peer secret and the next one, which may be empty.
        """
        self._now = now
        self._reminded = now()  # The first warning is logged at start-up, with the configuration's other warnings.
        self._apply_certificates, self._apply_auth = apply_certificates, apply_auth
        self._apply_peer_secrets = apply_peer_secrets
        self._peer_secrets = config.peer_secret, config.next_peer_secret
        self._started = config
        self._watch_files(config)
        self.material = _material(config)

    def _watch_files(self, config: Config) -> None:
        self._config = config
        self._certificates = _FileGroup([config.tls.ca, config.tls.cert, config.tls.key] if config.tls else [])
        self._tokens = _FileGroup([token.file for token in config.auth.tokens if token.file] if config.auth else [])
        self._secret_files = _FileGroup([path for path in config.peer_secret_files if path])

    def expires(self) -> datetime | None:
        """Returns when the certificate in use expires, or None without TLS."""
        return self.material.expires if self.material else None

    def poll(self) -> None:
        """Reloads the files that have changed. This costs one stat() per file."""
        self._remind()
        if self._certificates.have_changed():
            self._renew_certificates()
        if self._tokens.have_changed():
            self._renew_tokens()
        if self._secret_files.have_changed():
            self._renew_peer_secrets()

    def _remind(self) -> None:
        now = self._now()
        if now - self._reminded >= REMINDED_EVERY:
            self._reminded = now
            if self.material and (reminder := self.material.reminder(now)):
                log.warning(reminder)

    def reload(self, config: Config) -> None:
        """Applies the certificates, peer secrets and tokens of a reloaded cluster.yml, and logs the changes that
        require a restart.
        """
        started = self._started
        if ignored := needs_restart(started, config):
            log.warning("some changes to cluster.yml require a restart", fields=ignored)
        if "tls" in ignored or "auth" in ignored:
            log.warning("turning tls or auth on or off requires a restart")
        if "tls" in ignored:
            config = replace(config, tls=self._config.tls)
        if "auth" in ignored:
            config = replace(config, auth=self._config.auth)
        self._watch_files(config)
        self._renew_certificates()
        self._renew_peer_secrets()
        if config.auth is not None:
            self._apply_auth(config.auth)
            log.info(
                "access tokens reloaded", tokens=len(config.auth.tokens), certificates=len(config.auth.certificates)
            )

    def _renew_certificates(self) -> None:
        try:
            material = _material(self._config)
            is_new = material is not None and material != self.material
            if material is not None and is_new:
                self._apply_certificates(material)
        except CertificateError as error:
            self._certificates.failed("certificates were not reloaded", error)
            return
        self._certificates.succeeded()
        if material is None or not is_new:
            return
        self.material = material
        for warning in material.warnings:
            log.warning(warning)
        log.info("certificates renewed", sha256=material.fingerprint, expires=f"{material.expires:%Y-%m-%d %H:%M UTC}")

    def _renew_peer_secrets(self) -> None:
        try:
            config, warnings = read_peer_secrets(self._config)
        except ConfigError as error:
            self._secret_files.failed("peer secrets were not reloaded", error)
            return
        self._secret_files.succeeded()
        secrets = config.peer_secret, config.next_peer_secret
        if config.peer_secret and secrets != self._peer_secrets:  # A file that lists a single node has no secret.
            self._peer_secrets = secrets
            self._apply_peer_secrets(*secrets)
            for warning in warnings:
                log.warning(warning)
            log.info("peer secrets reloaded", accepted=2 if config.next_peer_secret else 1)

    def _renew_tokens(self) -> None:
        if self._config.auth is None:
            return
        try:
            auth = read_tokens(self._config.auth, "")[0]
        except ConfigError as error:
            self._tokens.failed("access tokens were not reloaded", error)
            return
        self._tokens.succeeded()
        if auth != self._config.auth:
            self._config = replace(self._config, auth=auth)
            self._apply_auth(auth)
            log.info("access tokens reloaded", tokens=len(auth.tokens), certificates=len(auth.certificates))


class _FileGroup:
    """Watches a group of files that are replaced one at a time. The group counts as changed for as long as it is
    invalid.
    """

    def __init__(self, paths: Sequence[Path]) -> None:
        self._watcher = FileWatcher(paths)  # Its first check reports a change, in case there was one since loading.
        self._failures = 0

    def have_changed(self) -> bool:
        return self._watcher.changed() or self._failures > 0

    def succeeded(self) -> None:
        self._failures = 0

    def failed(self, event: str, error: Exception) -> None:
        """Logs an error once, on the second failure in a row. A group is briefly invalid while its files are being
        replaced.
        """
        self._failures += 1
        if self._failures == 2:
            log.error(event, reason=str(error))


_PEER_SECRETS = ("peer_secret", "next_peer_secret", "peer_secret_files")
_RELOADED = frozenset({"nodes", "tls", "auth", "http_origins", "redis", "slow_leader_steps_aside", *_PEER_SECRETS})
"""The fields of Config that a running node applies. Any other field, including a future one, needs a restart."""

_NOT_SETTINGS = frozenset({"warnings", "source", "http_is_default", "data_dir_is_default"})


def needs_restart(started: Config, wanted: Config) -> list[str]:
    """Returns the names of the settings that differ between the two configurations and that a reload cannot apply."""
    names = [field.name for field in fields(Config) if field.name not in _RELOADED | _NOT_SETTINGS]
    wanted = replace(wanted, me=replace(wanted.me, priority=started.me.priority))  # A reload applies the priority.
    changed = [name for name in names if getattr(wanted, name) != getattr(started, name)]
    if len(started.nodes) == 1 != len(wanted.nodes):
        changed.insert(0, "nodes")  # A node that started alone does not listen for peers.
    changed += [name for name in ("tls", "auth") if (getattr(wanted, name) is None) != (getattr(started, name) is None)]
    if wanted.tls and started.tls and wanted.tls.client_certificates != started.tls.client_certificates:
        changed.append("tls.client_certificates")
    return changed


def _material(config: Config) -> Material | None:
    """Reads and checks the node's certificate files. Returns None without TLS, and raises CertificateError for bad
    files.
    """
    tls = config.tls
    me = config.me
    return read(tls.ca, tls.cert, tls.key, me.id, me.host, cluster=config.source) if tls else None
