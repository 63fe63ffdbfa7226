"""Stands in for the reader's long-running program, such as `solve` or `train`, and writes to the journal.

It works until the file `finish` appears in its working directory. After SIGTERM or SIGUSR1 it cleans up until the file
`cleaned` appears, and then exits with 0 although it is unfinished, as many real programs do.
"""

import fcntl
import os
import select
import signal
import subprocess
import time

BEAT_S = 0.1


def main() -> None:
    signals, wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wakeup)  # Python would merge the calls of a handler, but it writes a byte for each signal.
    for number in signal.SIGTERM, signal.SIGUSR1:
        signal.signal(number, lambda _number, _frame: None)
    worker = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    journal = os.open("journal", os.O_WRONLY | os.O_APPEND)
    fcntl.flock(journal, fcntl.LOCK_SH)

    def note(event: str) -> None:
        os.write(journal, f"{os.getpid()} {event} {time.monotonic()}\n".encode())

    note("started")
    is_stopping = False
    while not os.path.exists("cleaned" if is_stopping else "finish"):
        if select.select([signals], [], [], BEAT_S)[0]:
            is_stopping = True
            for received in os.read(signals, 100):
                note(signal.Signals(received).name)
        note("working")
    if worker.poll() is not None:
        note("lost-worker")
    note("cleaned" if is_stopping else "finished")


if __name__ == "__main__":
    main()
