"""Provides the TLS credentials of the gRPC server, which can be replaced while it runs."""

import grpc

from lockd.serving.grpc.client_certs import ClientCertTracker


class ServerTls:
    """Supplies the current certificate, key and trusted CAs to each new TLS connection."""

    def __init__(self, cert: bytes, key: bytes, ca: bytes, *, requires_client_certs: bool) -> None:
        """Creates the credentials from PEM data.

        If `requires_client_certs` is set, clients need a certificate issued by a CA in `ca`.
        """
        self._requires_client_certs = requires_client_certs
        self.client_certs = ClientCertTracker(ca)
        self._next: grpc.ServerCertificateConfiguration | None = None
        self.credentials = grpc.dynamic_ssl_server_credentials(
            self._configuration(cert, key, ca),
            self._take,  # type: ignore[arg-type]  # types-grpcio does not know that it may return None
            require_client_authentication=requires_client_certs,
        )

    def renew(self, cert: bytes, key: bytes, ca: bytes) -> None:
        """Replaces the certificate, key and CAs. Open connections stay, unless their client certificate is no longer
        trusted.
        """
        self._next = self._configuration(cert, key, ca)
        if self._requires_client_certs:
            self.client_certs.renew(ca)

    def _configuration(self, cert: bytes, key: bytes, ca: bytes) -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration([(key, cert)], ca if self._requires_client_certs else None)

    def _take(self) -> grpc.ServerCertificateConfiguration | None:
        """Returns the new TLS configuration, or None to keep the previous one. gRPC's threads call this at each
        handshake.
        """
        taken, self._next = self._next, None
        return taken
