"""What a running node takes from files again when they change: certificates, and the tokens of cluster.yml.

It also says, once a day, that its certificate will soon end.
"""

from collections.abc import Callable, Sequence
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import structlog

from lockd.config import Auth, Config, ConfigError, reread_tokens
from lockd.pki.checks import CertificateError
from lockd.pki.files import Material, Watched, read, standing
from lockd.server.client_certs import Standing

log = structlog.get_logger("lockd")

REMINDED_EVERY = timedelta(days=1)


def _now() -> datetime:
    return datetime.now(UTC)


def judged(ca: bytes, certificate: bytes) -> Standing:
    """What the authorities in ca say of a client's certificate, both in PEM."""
    expires, is_issued = standing(ca, certificate)
    return Standing(expires.timestamp(), is_issued)


class Renewal:
    """Files that do not fit are not taken, and looked at again when they change again."""

    def __init__(
        self,
        config: Config,
        new_certificates: Callable[[Material], None],
        declare: Callable[[Auth], None],
        now: Callable[[], datetime] = _now,
    ):
        """new_certificates: raises CertificateError where they cannot be used, and has changed nothing then.
        declare: is given what cluster.yml grants, with the tokens' present hashes. Raises CertificateError.
        """
        self._now = now
        self._reminded = now()  # whoever starts a node is told with the configuration's other warnings
        self._new_certificates, self._declare = new_certificates, declare
        self._started = config
        self._take(config)
        self.material = _material(config)

    def _take(self, config: Config) -> None:
        self._config = config
        self._certificates = _Files(_certificate_files(config))
        self._tokens = _Files([token.file for token in config.auth.tokens if token.file] if config.auth else [])

    def expires(self) -> datetime | None:
        """When the certificate that is in use does; None: there is none."""
        return self.material.expires if self.material else None

    def look(self) -> None:
        """Costs a stat of each file."""
        self._remind()
        if self._certificates.have_changed():
            self._renew_certificates()
        if self._tokens.have_changed():
            self._renew_tokens()

    def _remind(self) -> None:
        now = self._now()
        if now - self._reminded >= REMINDED_EVERY:
            self._reminded = now
            if self.material and (reminder := self.material.reminder(now)):
                log.warning(reminder)

    def reload(self, config: Config) -> None:
        """Apply the certificates and tokens of a reloaded cluster.yml, and log the changes that need a restart."""
        started = self._started
        if ignored := needs_restart(started, config):
            log.warning("changes of cluster.yml that need a new start", fields=ignored)
        if "tls" in ignored or "auth" in ignored:
            log.warning("to begin or to end with tls or auth takes a new start")
        if "tls" in ignored:
            config = replace(config, tls=self._config.tls)
        if "auth" in ignored:
            config = replace(config, auth=self._config.auth)
        self._take(config)
        self._renew_certificates()
        if config.auth is not None:
            self._declare(config.auth)
            log.info("tokens read again", tokens=len(config.auth.tokens), certificates=len(config.auth.certificates))

    def _renew_certificates(self) -> None:
        try:
            material = _material(self._config)
            is_new = material is not None and material != self.material
            if material is not None and is_new:
                self._new_certificates(material)
        except CertificateError as error:
            self._certificates.complain("certificates stay as they are", error)
            return
        self._certificates.fit()
        if material is None or not is_new:
            return
        self.material = material
        for warning in material.warnings:
            log.warning(warning)
        log.info("certificates renewed", sha256=material.fingerprint, expires=f"{material.expires:%Y-%m-%d %H:%M UTC}")

    def _renew_tokens(self) -> None:
        assert self._config.auth is not None
        try:
            auth = reread_tokens(self._config.auth)
        except ConfigError as error:
            self._tokens.complain("declared tokens stay as they are", error)
            return
        self._tokens.fit()
        if auth != self._config.auth:
            self._config = replace(self._config, auth=auth)
            self._declare(auth)
            log.info("tokens read again", tokens=len(auth.tokens), certificates=len(auth.certificates))


class _Files:
    """A group that is replaced file by file: it is looked at again as long as it does not fit."""

    def __init__(self, paths: Sequence[Path]) -> None:
        self._watched = Watched(paths)
        self._watched.changed()
        self._misfits = 0

    def have_changed(self) -> bool:
        return self._watched.changed() or self._misfits > 0

    def fit(self) -> None:
        self._misfits = 0

    def complain(self, event: str, error: Exception) -> None:
        """Between two files of a group nothing fits for a moment: only what lasts is said, once."""
        self._misfits += 1
        if self._misfits == 2:
            log.error(event, reason=str(error))


_RELOADED = frozenset({"nodes", "tls", "auth", "http_origins"})
"""The fields of Config that a running node applies. Any other field, including a future one, needs a restart."""

_NOT_SETTINGS = frozenset({"warnings", "source", "http_is_default"})


def needs_restart(started: Config, wanted: Config) -> list[str]:
    """Return the names of the settings that differ between the two and that a reload cannot apply."""
    names = [field.name for field in fields(Config) if field.name not in _RELOADED | _NOT_SETTINGS]
    changed = [name for name in names if getattr(wanted, name) != getattr(started, name)]
    if len(started.nodes) == 1 != len(wanted.nodes):
        changed.insert(0, "nodes")  # A node that started alone does not listen for peers.
    changed += [name for name in ("tls", "auth") if (getattr(wanted, name) is None) != (getattr(started, name) is None)]
    if wanted.tls and started.tls and wanted.tls.client_certificates != started.tls.client_certificates:
        changed.append("tls.client_certificates")
    return changed


def _certificate_files(config: Config) -> list[Path]:
    return [config.tls.ca, config.tls.cert, config.tls.key] if config.tls else []


def _material(config: Config) -> Material | None:
    """Raises CertificateError."""
    tls = config.tls
    me = config.me
    return read(tls.ca, tls.cert, tls.key, me.id, me.host, cluster=config.source) if tls else None
