"""Asks the kernel about the host at the other end of a connection: how far it is, and whether it has disappeared."""

import math
import socket
import struct
import sys

PROBES_MAX = 100
"""Probes are sent once a second, or less often if there would be more than this. Linux allows at most 127."""

_TCP_INFO_RTT = struct.Struct("68xI")
"""The start of Linux's `struct tcp_info`, up to `tcpi_rtt`, which is in microseconds."""


def round_trip_s(sock: socket.socket) -> float:
    """Returns the kernel's estimate of a connection's round trip. It is 0 on systems other than Linux."""
    if sys.platform != "linux" or sock.fileno() < 0:
        return 0.0
    (microseconds,) = _TCP_INFO_RTT.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_RTT.size))
    return int(microseconds) / 1e6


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
