"""Runs a node whose state machine grants and releases every lock without checking or storing anything.

bench/compare.py uses it to measure how much of a lock's latency comes from gRPC, the client, Raft and the disks. Run it
as `hollow.py python -m lockd serve ...`. Never use it to serve real clients.
"""

import runpy
import sys

from lockd.machine import apply
from lockd.machine.commands import Acquire, Release
from lockd.machine.outcomes import Granted, Released

GRANTED, RELEASED = Granted(1, 60_000), Released(1, 0)


def main() -> None:
    apply._CHANGES[Acquire] = lambda _txn, _command: GRANTED
    apply._CHANGES[Release] = lambda _txn, _command: RELEASED
    sys.argv = sys.argv[3:]
    runpy.run_module("lockd", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
