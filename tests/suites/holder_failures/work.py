"""Does the work of the holder under test, and is as hard to stop as a program can reasonably be.

    python work.py FOLDER TIDY_S [own-group] [hidden]

It writes to the journal in FOLDER fifty times a second until the file `finish` appears. After a stopping signal it
keeps writing for TIDY_S seconds, and then exits with 0 although it is unfinished. A later attempt finishes at once.
"""

import ctypes
import fcntl
import math
import os
import signal
import sys
import time

STOPPING = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGXCPU}
BEAT_S = 0.02
PR_SET_DUMPABLE = 4


def main(folder: str, tidy_s: str, *options: str) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, STOPPING)
    os.chdir(folder)
    if "own-group" in options:  # timeout(1) does this too.
        os.setpgid(0, 0)
    if "hidden" in options:  # hidepid then hides this process, as it does those of other users.
        ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 0, 0, 0, 0)
    journal = os.open("journal", os.O_WRONLY | os.O_APPEND)
    fcntl.flock(journal, fcntl.LOCK_SH)
    is_first = os.fstat(journal).st_size == 0

    def note(event: str) -> None:
        os.write(journal, f"{os.getpid()} {event}\n".encode())

    note("started")
    give_up_at = math.inf
    while is_first and not os.path.exists("finish"):
        if signal.sigtimedwait(STOPPING, BEAT_S):
            give_up_at = min(give_up_at, time.monotonic() + float(tidy_s))
            note("signalled")
        if time.monotonic() >= give_up_at or not os.path.exists("journal"):
            return
        note("working")
    note("finished")


if __name__ == "__main__":
    main(*sys.argv[1:])
