"""Sets the TCP options with which the kernel notices that the host at the other end has disappeared."""

import math
import socket

PROBES_MAX = 100
"""Probes are sent once a second, or less often if there would be more than this. Linux allows at most 127."""


def detect_dead_host(sock: socket.socket, *, probe_after_s: int, within_s: float) -> None:
    """Makes a connection fail once the other host has acknowledged nothing for `within_s` seconds.

    An idle connection is probed after `probe_after_s` seconds of silence. The other host's kernel answers the probes,
    so a paused process keeps its connection. Connections inherit these options from their listening socket.
    """
    probe_every_s = max(1, math.ceil((within_s - probe_after_s) / PROBES_MAX))
    options = {
        "TCP_KEEPIDLE": probe_after_s,
        "TCP_KEEPALIVE": probe_after_s,  # This is the same option on macOS.
        "TCP_KEEPINTVL": probe_every_s,
        "TCP_KEEPCNT": max(1, round((within_s - probe_after_s) / probe_every_s)),
        # Keepalive covers only idle connections. This Linux option covers those with unacknowledged data.
        "TCP_USER_TIMEOUT": round(within_s * 1000),
    }
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in options.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
