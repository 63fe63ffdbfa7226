"""Copies the packets between hosts, and delivers the copies late. Not every kernel has netem, which would do the same.

Unlike a proxy, this needs no restart of the servers, and TCP itself sees the delay: it slows handshakes and causes
retransmissions.
"""

import select
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

ETH_P_ALL, ETH_P_IP = 0x0003, 0x0800
SOL_PACKET, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING = 263, 15, 23
DESTINATION = slice(40, 44)
"""The place of the IP address, after 10 bytes of virtio's header, 14 of Ethernet's and 16 of IP's own."""
FRAME_BYTES_MAX = 1 << 17
BUFFER_BYTES = 1 << 22
POLL_S = 0.05


@contextmanager
def delay_line(interfaces: Mapping[str, str], delay_s: float) -> Iterator[None]:
    """Copies packets during the block, and then delivers those in transit at once. The caller drops the originals.

    `interfaces` has the bridge's interface for each host, by the host's IP address.
    """
    with ExitStack() as stack:
        taps = {socket.inet_aton(address): stack.enter_context(_tap(name)) for address, name in interfaces.items()}
        is_over = threading.Event()
        copying = stack.enter_context(ThreadPoolExecutor(1)).submit(_copy, taps, delay_s, is_over)
        try:
            yield
        finally:
            is_over.set()
        copying.result()


@contextmanager
def _tap(interface: str) -> Iterator[socket.socket]:
    """Opens a socket that receives what a host sends, and that sends to this host."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as tap:
        tap.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)  # This header says that a checksum has been left to the device.
        tap.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
        tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        tap.bind((interface, ETH_P_ALL))
        yield tap


def _copy(taps: Mapping[bytes, socket.socket], delay_s: float, is_over: threading.Event) -> None:
    in_transit = deque[tuple[float, bytes]]()
    poll, by_number = select.poll(), {tap.fileno(): tap for tap in taps.values()}
    for number in by_number:
        poll.register(number, select.POLLIN)
    while not is_over.is_set():
        wait_s = min(POLL_S, in_transit[0][0] - time.monotonic()) if in_transit else POLL_S
        for number, _ in poll.poll(max(0, 1000 * wait_s)):
            frame, (_, protocol, *_) = by_number[number].recvfrom(FRAME_BYTES_MAX)
            if protocol == ETH_P_IP and frame[DESTINATION] in taps:
                in_transit.append((time.monotonic() + delay_s, frame))
        while in_transit and in_transit[0][0] <= time.monotonic():
            _, frame = in_transit.popleft()
            taps[frame[DESTINATION]].send(frame)
    for _, frame in in_transit:
        taps[frame[DESTINATION]].send(frame)
