"""Whether a server that closes a connection at once is there all the same, and asks for TLS."""

import socket
import ssl

from lockd_client.distributed_lock.servers import PROBE_S

CLOSED_IN_TLS = (ssl.SSLEOFError, ssl.SSLZeroReturnError)
"""For a connection that ends before the handshake does. Python 3.11.2 raises the second."""


def uses_tls(host: str, port: int) -> bool:
    """It is not asked for more than its first words: what it proves itself with does not count here."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with socket.create_connection((host, port), timeout=PROBE_S) as connection, context.wrap_socket(connection):
            return True
    except CLOSED_IN_TLS:  # it closes this one, too
        return False
    except ssl.SSLError as error:
        return error.reason != "WRONG_VERSION_NUMBER"
    except OSError:
        return False
