"""Detects whether a server that closes plain connections is running and requires TLS."""

import socket
import ssl

from lockd_client.distributed_lock.servers import PROBE_S

CLOSED_IN_TLS = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""The errors for a connection that closes during the TLS handshake."""


def uses_tls(host: str, port: int) -> bool:
    """Returns whether a server responds to a TLS handshake. Its certificate is not verified, since no data is sent."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with socket.create_connection((host, port), timeout=PROBE_S) as connection, context.wrap_socket(connection):
            return True
    except CLOSED_IN_TLS:  # the server closes TLS connections too
        return False
    except ssl.SSLError as error:
        return error.reason not in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")  # It depends on OpenSSL's version.
    except OSError:
        return False
