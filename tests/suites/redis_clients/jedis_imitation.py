"""Imitates how Jedis's Sentinel pool chooses its master, since Debian has no Jedis. failover.py has the protocol.

The pool listens to every Sentinel. It asks one for the master whenever it connects to it, and keeps the latest answer.
After that it moves only on +switch-master. A listener whose connection has broken tries again after five seconds.
"""

import contextlib
import sys
import threading
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.eventually import sleep_in_real_time
from tests.support.json_process import serve

HOST, MASTER_NAME = "127.0.0.1", "orders"
TIMEOUT_S, RECONNECT_S = 2, 5


def connect(port: int) -> Any:
    return redis.Connection(
        host=HOST, port=port, protocol=2, socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0), decode_responses=True
    )


def call(connection: Any, *words: object) -> Any:
    connection.send_command(*words)
    return connection.read_response()


class Pool:
    def __init__(self, ports: list[int]) -> None:
        self._ports, self._master = ports, 0

    def start(self) -> bool:
        return True

    def _listen(self, port: int, has_asked: threading.Event) -> None:
        while True:
            with contextlib.suppress(redis.RedisError):
                connection = connect(port)
                self._master = int(call(connection, "SENTINEL", "get-master-addr-by-name", MASTER_NAME)[1])
                call(connection, "SUBSCRIBE", "+switch-master")
                has_asked.set()
                while connection.can_read(timeout=None):
                    name, *_, new_port = connection.read_response()[2].split()
                    if name == MASTER_NAME:
                        self._master = int(new_port)
            has_asked.set()
            sleep_in_real_time(RECONNECT_S)

    def lock(self, name: str) -> bool | str:
        while self._ports:  # The first node answers last, so the pool uses it.
            has_asked = threading.Event()
            threading.Thread(target=self._listen, args=(self._ports.pop(), has_asked), daemon=True).start()
            has_asked.wait()
        try:
            connection = connect(self._master)
            return bool(call(connection, "SET", name, 1, "NX", "EX", 30) and call(connection, "DEL", name))
        except redis.RedisError as error:
            return repr(error)


if __name__ == "__main__":
    serve(Pool([int(port) for port in sys.argv[1:]]))
