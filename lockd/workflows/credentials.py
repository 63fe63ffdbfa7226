"""The TLS settings and the token with which a workflow service calls other services."""

import os
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import httpx

from lockd.workflows.settings import LockdSettings, get_file
from lockd.workflows.steps import Failed
from lockd_client._config import files
from lockd_client._config.endpoints import is_loopback
from lockd_client._config.settings import ClientArguments, resolve
from lockd_client._rpc.credentials import Credentials
from lockd_client.errors import InvalidArgument


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceCredentials:
    """Contains the paths of the CA and token files. They are read for each request, so they can be rotated."""

    lockd: LockdSettings = LockdSettings()
    cacert: str = ""
    token_file: str = ""

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> ServiceCredentials:
        """Reads and validates the settings. Raises BadSetting."""
        cacert, token_file = get_file(values, "services_cacert"), get_file(values, "event_token_file")
        return cls(lockd=LockdSettings.of(values), cacert=cacert, token_file=token_file)

    def tls_context(self) -> ssl.SSLContext:
        """Returns a context that trusts the system's CAs, the lockd cluster's CA and services_cacert. Raises Failed."""
        context = httpx.create_ssl_context()
        context.load_default_certs()
        try:
            if pem := Credentials(resolve(self._given(), os.environ)).pem:
                context.load_verify_locations(cadata=pem.cacert.decode())
            if self.cacert:
                context.load_verify_locations(cadata=files.pem(files.read(self.cacert), "CERTIFICATE").decode())
        except (OSError, ValueError) as error:
            raise Failed(f"cannot load the CA certificates (lockd_cacert, services_cacert): {error}") from None
        return context

    def authorization(self, url: str, challenge: str) -> str | None:
        """Returns the Authorization header that answers a 401 from the event service, or None if there is no token.

        The service's own lockd token goes only to a server whose WWW-Authenticate header identifies it as lockd.
        Raises Failed if the token cannot be read, or would cross the network unencrypted.
        """
        if not self.token_file and 'realm="lockd"' not in challenge:
            return None
        try:
            settings = resolve(self._given(self.token_file), os.environ)
            header = dict(Credentials(settings).metadata or ()).get("authorization")
        except InvalidArgument as error:
            raise Failed(f"cannot read the token for the event service: {error.last_error}") from None
        if header and not (url.lower().startswith("https:") or is_local(url) or settings.insecure):
            raise Failed("the event service requires a token, which is not sent unencrypted; use https:// in event_uri")
        return header

    def _given(self, token_file: str = "") -> ClientArguments:
        return ClientArguments(
            host="localhost", cacert=self.lockd.cacert, token_file=token_file or self.lockd.token_file
        )


def is_local(url: str) -> bool:
    """Returns True if the URL's host is a loopback address."""
    host = urlsplit(url).hostname or ""
    return is_loopback(f"[{host}]:80" if ":" in host else f"{host}:80")
