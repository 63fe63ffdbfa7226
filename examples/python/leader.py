"""Elects one leader among the copies of this program. Start it in two terminals, and stop the one that leads."""

import signal
import socket
import sys
import time
from collections.abc import Callable

from lockd_client import LockdClient, LockLost, OutcomeUnknown, Unavailable

PAUSE = 1  # seconds between steps


def lead(client: LockdClient, address: str, step: Callable[[int], None]) -> None:
    """Call step() repeatedly, but only while this process is the leader."""
    while True:
        try:
            with client.elect("leader/scheduler", value=address, ttl=10) as leadership:  # waits for its turn
                token = leadership.token
                while True:
                    leadership.check()  # raises LockLost once another process may be the leader
                    step(token)
                    leadership.lost.wait(PAUSE)  # ends early if leadership is lost
        except LockLost:
            print("no longer the leader", flush=True)
        except (Unavailable, OutcomeUnknown) as error:
            print("cannot reach lockd:", error, flush=True)
            time.sleep(PAUSE)


def step(token: int) -> None:
    print("leading with fencing token", token, flush=True)  # Do a short piece of work here.


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # leaves the block, so the next leader need not wait
    with LockdClient() as client:
        lead(client, socket.gethostname(), step)
