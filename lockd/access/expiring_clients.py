"""Remembers the clients whose certificates expire soon. A node learns of a certificate only when it is used."""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

import structlog

from lockd.pki.names import CLIENT
from lockd.serving.identity import Certificate
from lockd.wording import shell_command

log = structlog.get_logger("lockd")

DAY_S = 24 * 3600
NOTICE_S = 30 * DAY_S
CLIENTS_MAX = 200

UNUSED_S, REPLACED_S = 8 * DAY_S, DAY_S + 3600
"""An unused certificate is forgotten UNUSED_S after it expires, since its job may run rarely. If another host has
presented a new one of the same name, the client has probably moved, and it is forgotten REPLACED_S after its last use.
"""


@dataclass(slots=True)
class ExpiringClient:
    """Describes the certificate that a client on one host has presented last."""

    certificate: Certificate
    used_at: float = 0.0
    logged_at: float = 0.0

    @property
    def message(self) -> str:
        """The warning. Its first sentence is the problem, and the rest is the remedy."""
        certificate = self.certificate
        name = client_name(certificate)
        until = f"{datetime.fromtimestamp(certificate.expires, UTC):%Y-%m-%d %H:%M} UTC"
        renew = shell_command("certs client", name, "--cluster cluster.yml --renew")
        return (
            f"the certificate of the client {name} at {certificate.host} is only valid until {until}. "
            f"Get a new one from its CA. If that is lockd's own, run `{renew}` where the CA's key is. "
            "Install the new files on the client's host, and restart the programs that use them. "
            "Then run `lockd status` there, with the new files and the addresses of all nodes."
        )


class ExpiringClients:
    """Tracks expiring client certificates by name and host, and logs each once a day while it is in use."""

    def __init__(self, wall: Callable[[], float] = time.time) -> None:
        self._wall = wall
        self._clients: dict[tuple[str, str], ExpiringClient] = {}
        self._renewed: set[str] = set()
        self.ca_expires = math.inf
        """When the last trusted CA expires. No renewal lasts longer, and the CA has a warning of its own."""

    def note(self, certificate: Certificate) -> None:
        """Records that a certificate is in use."""
        now = self._wall()
        is_expiring = certificate.expires - now < _notice_s(certificate) and certificate.expires < self.ca_expires
        if not is_expiring and not self._clients:
            return
        name = client_name(certificate)
        key = (name, certificate.host)
        if not is_expiring:
            self._clients.pop(key, None)
            self._renewed.add(name)
        elif key in self._clients or len(self._clients) < CLIENTS_MAX:
            client = self._clients.setdefault(key, ExpiringClient(certificate))
            client.certificate = certificate
            client.used_at = now
            if now - client.logged_at >= DAY_S:
                client.logged_at = now
                log.warning(client.message)

    def current(self) -> list[ExpiringClient]:
        """Forgets the certificates that were replaced or expired long ago, and returns the others by expiry."""
        now = self._wall()
        for (name, host), client in list(self._clients.items()):
            until = client.used_at + REPLACED_S if name in self._renewed else client.certificate.expires + UNUSED_S
            if now > until:
                del self._clients[name, host]
        self._renewed &= {name for name, _ in self._clients}
        return sorted(self._clients.values(), key=lambda client: client.certificate.expires)


def client_name(certificate: Certificate) -> str:
    """Returns the name that lockd has put into a client certificate, or else its common name."""
    ours = (name.removeprefix(CLIENT) for name in certificate.names if name.startswith(CLIENT))
    return next(ours, certificate.common_name)


def _notice_s(certificate: Certificate) -> float:
    """Returns how long before its expiry a certificate is due for renewal."""
    # Automatic renewal usually happens when a third of the time is left, and should come before the warning.
    return min(NOTICE_S, (certificate.expires - certificate.begins) / 4)
