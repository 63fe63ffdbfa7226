"""The conformance tests drive this program. tests/packaging/clients/programs.py describes its commands."""

from __future__ import annotations

import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from lockd_http import Client, Hold, Lock, LockdError, Refused

EXCEPTIONS = {"raise": ZeroDivisionError, "exit": SystemExit, "interrupt": KeyboardInterrupt}


def say(line: str) -> None:
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


class Trial:
    """Each public method is a command, and returns its answer."""

    def __init__(self) -> None:
        self._client = Client()
        self._holds: dict[str, Hold] = {}
        self.last_error = ""

    def open(self, endpoints: str, timeout: str, cacert: str = "-", credential: str = "-") -> str:
        previous = self._client
        ca_file, secret = (None if value == "-" else value for value in (cacert, credential))
        self._client = Client(endpoints, timeout=float(timeout), cacert=ca_file, token=secret)
        self._holds = {}
        previous.close()
        return "opened"

    def close(self) -> str:
        self._client.close()
        return "closed"

    def lock(self, name: str, ttl: str, wait: str, slots: str = "0", take: str = "0") -> str:
        client = self._client

        def report(_: Hold) -> None:
            if client is self._client:
                say("lost")

        limit = None if wait == "for-ever" else float(wait)
        hold = client.acquire(name, ttl=float(ttl), wait=limit, slots=int(slots), take=int(take), on_lost=report)
        self._holds[name] = hold
        return f"held {hold.token}"

    def release(self, name: str) -> str:
        self._holds[name].release()
        return "released"

    def shutdown(self, name: str) -> str:
        def release() -> None:
            with suppress(LockdError):
                self.release(name)

        threading.Thread(target=release, daemon=True).start()
        self.spin(name)
        return self.close()

    def standby(self, name: str) -> None:
        def acquire() -> None:
            try:
                self._client.acquire(name)
                say("started")
            except LockdError as error:
                say(type(error).__name__)

        threading.Thread(target=acquire, daemon=True).start()

    def message(self) -> str:
        return self.last_error

    def slots(self, name: str) -> str:
        return " ".join(map(str, self._holds[name].slots))

    def spin(self, name: str) -> None:
        while self._holds[name].held:
            pass

    def block(self, name: str, way: str = "return") -> str:
        return self._leave(self._client.lock(name, ttl=3600), way)

    def using(self, name: str, way: str) -> str:
        return self._leave(self._client.acquire(name, ttl=3600), way)

    def _leave(self, block: Lock | Hold, way: str) -> str:
        with suppress(*EXCEPTIONS.values()), block as hold:
            if way in EXCEPTIONS:
                raise EXCEPTIONS[way]
            if way == "release":
                hold.release()
            if way == "close":
                self._client.close()
        return "left"

    def many(self, prefix: str, count: str) -> str:
        with ThreadPoolExecutor(int(count)) as pool:
            list(pool.map(self.block, (f"{prefix}{index}" for index in range(int(count)))))
        return "done"

    def truncated(self, prefix: str) -> str:
        self.block(f"{prefix}\ud83d")
        return "done"

    def wait(self, name: str) -> str:
        """Waits in the main thread, which is the one that Ctrl-C interrupts. Another thread reads `interrupt`."""

        def interrupt() -> None:
            sys.stdin.readline()
            os.kill(os.getpid(), signal.SIGINT)

        signal.signal(signal.SIGINT, signal.default_int_handler)
        threading.Thread(target=interrupt).start()
        try:
            return self.lock(name, "30", "for-ever")
        except KeyboardInterrupt:
            return "interrupted"


def main() -> None:
    trial = Trial()
    trial.open(*sys.argv[1:])
    for line in sys.stdin:
        command, *arguments = line.split()
        try:
            answer = getattr(trial, command)(*arguments)
        except ValueError:
            answer = "Refused INVALID_ARGUMENT"
        except LockdError as error:
            trial.last_error = str(error)
            answer = f"Refused {error.reason}" if isinstance(error, Refused) else type(error).__name__
        if answer:
            say(answer)


if __name__ == "__main__":
    main()
