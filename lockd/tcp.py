"""Sets the TCP options with which the kernel notices that the host at the other end has disappeared."""

import socket

PROBE_EVERY_S = 1


def detect_dead_host(sock: socket.socket, *, probe_after_s: int, within_s: float) -> None:
    """Makes a connection fail once the other host has acknowledged nothing for `within_s` seconds.

    An idle connection is probed after `probe_after_s` seconds of silence. The other host's kernel answers the probes,
    so a paused process keeps its connection. Connections inherit these options from their listening socket.
    """
    options = {
        "TCP_KEEPIDLE": probe_after_s,
        "TCP_KEEPALIVE": probe_after_s,  # This is the same option on macOS.
        "TCP_KEEPINTVL": PROBE_EVERY_S,
        "TCP_KEEPCNT": max(1, round((within_s - probe_after_s) / PROBE_EVERY_S)),
        # Keepalive covers only idle connections. This Linux option covers those with unacknowledged data.
        "TCP_USER_TIMEOUT": round(within_s * 1000),
    }
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in options.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
