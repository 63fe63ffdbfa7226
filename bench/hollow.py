"""A node whose state machine does nothing for locks: it grants and releases whatever it is asked, and keeps nothing.

bench/compare.py measures it to see how much of a lock's time is not the lock: gRPC, the client, Raft and the disks. Run
as `hollow.py python -m lockd serve ...`. It must never serve anybody.
"""

import runpy
import sys

from lockd.machine import apply
from lockd.machine.commands import Acquire, Release
from lockd.machine.outcomes import Granted, Released

GRANTED, RELEASED = Granted(1, 60_000), Released(1, 0)


def main() -> None:
    apply._CHANGES[Acquire] = lambda turn, ask: turn.answer(ask.call, GRANTED)
    apply._CHANGES[Release] = lambda turn, ask: turn.answer(ask.call, RELEASED)
    sys.argv = sys.argv[3:]
    runpy.run_module("lockd", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
