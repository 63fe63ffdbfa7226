"""Makes a MySQL or MariaDB server end a connection before the lease of the job that uses it can expire.

A statement that waits for a busy table is carried out whenever that table becomes free, even if its client has been
paused or cut off since. Timeouts cannot prevent that: MySQL has none for a whole RENAME or DROP, and lock_wait_timeout
starts again for each table. So two more connections form a kill switch that runs on the server:

    the keeper    holds a named lock, and keeps setting its own wait_timeout to a little less than the lease has left
    the killer    has sent a request that waits for the named lock, and then kills the watched connection

A statement can therefore wait for as long as the lease is renewed, and it keeps its place in the server's queue.
"""

import secrets
import selectors
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Any

import pymysql
from pymysql.constants.CLIENT import MULTI_STATEMENTS

from lockd.workflows.steps import TryAgain

MARGIN_S = 1.5  # A renewal that reaches the server late adds up to a second, and the killer needs a moment too.
TIMEOUT_MAX_S = 30.0
RENEWAL_INTERVAL_S = 0.5
READ_TIMEOUT_S = 10
POLL_S = 0.05

_FOREVER_S = 365 * 86_400
_NO_SUCH_CONNECTION = 1094
_CONNECTION = "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = {id}"
_IS_BUSY = f"{_CONNECTION} AND INFO IS NOT NULL"
# A RENAME or DROP that has got its tables may finish. Nobody can use them meanwhile, and it could stop halfway.
_IS_FINISHING = f"{_CONNECTION} AND LEFT(INFO, 4) IN ('DROP', 'RENA') AND IFNULL(STATE, '') NOT LIKE 'Waiting%'"
_KILL = (
    f"DO SLEEP(0.2 * EXISTS({_IS_FINISHING}))",  # It may only be between two waits.
    f"SET @watched = IF(EXISTS({_IS_FINISHING}), 0, {{id}})",
    "KILL @watched",
)
_NOW = "UNIX_TIMESTAMP(NOW(6))"


class KillSwitch:
    """Watches one connection until close() is called."""

    def __init__(self, watched: Any, connect: Callable[..., Any], lease_remaining: Callable[[], float]) -> None:
        """Starts to watch. `connect` opens another connection to the same server, with options for PyMySQL.

        Raises TryAgain or an error of the driver.
        """
        self._lease_remaining = lease_remaining
        self._lock = f"'lockd-lease-{secrets.token_hex(16)}'"
        self._deadline = 0.0  # By this time, the server has ended the watched connection.
        self._stopping = threading.Event()
        with ExitStack() as stack:
            options = {"autocommit": True, "read_timeout": READ_TIMEOUT_S}
            self._keeper = stack.enter_context(closing(connect(**options))).cursor()
            self._killer = stack.enter_context(closing(connect(**options, client_flag=MULTI_STATEMENTS))).cursor()
            self._keeper.execute(f"SET @previous = {_NOW}, @held = GET_LOCK({self._lock}, 0)")
            self._id_of(self._killer.connection)
            self._watched_id = self._id_of(watched)
            request = [
                "SET SESSION autocommit = 1 /*M!100101 , max_statement_time = 0 */",
                f"DO GET_LOCK({self._lock}, {_FOREVER_S})",
                *(statement.format(id=self._watched_id) for statement in _KILL),
            ]
            self._killer.execute("; ".join(request))  # This returns with the result of the first statement.
            if not self._renew():
                raise TryAgain("the job's locks were not renewed in time")
            self._thread = threading.Thread(target=self._keep, name="database-kill-switch", daemon=True)
            self._thread.start()
            self._connections = stack.pop_all()

    def close(self) -> None:
        """Ends the watched connection, and returns once the server no longer has a statement of it."""
        self._stopping.set()
        self._thread.join()
        with self._connections:
            try:
                self._keeper.execute(f"DO RELEASE_LOCK({self._lock})")
                with suppress(pymysql.err.Error):  # KILL fails if the connection has already been closed.
                    self._killer.close()
                while self._keeper.execute(_IS_BUSY.format(id=self._watched_id)):
                    self._kill()
                    time.sleep(POLL_S)
            except pymysql.err.Error:
                time.sleep(max(0.0, self._deadline - time.monotonic()))

    def _id_of(self, connection: Any) -> int:
        """Returns a connection's id, after checking that no load balancer has led it to another server."""
        with connection.cursor() as cursor:
            cursor.execute(f"SELECT CONNECTION_ID(), IS_USED_LOCK({self._lock})")
            id, keeper = cursor.fetchone()
        if keeper is None:
            raise TryAgain("two connections to one address have reached different database servers")
        return int(id)

    def _keep(self) -> None:
        with suppress(pymysql.err.Error), selectors.DefaultSelector() as replies:
            replies.register(self._killer.connection._sock, selectors.EVENT_READ)  # noqa: SLF001 - no public accessor
            while not self._stopping.wait(RENEWAL_INTERVAL_S):
                if replies.select(0):  # If someone has ended the killer, nothing would stop the statement later.
                    self._kill()
                    return
                self._renew()

    def _renew(self) -> bool:
        """Sets the keeper's timeout, and returns False without a word to the server if too little of the lease is left.

        The server counts from the previous request, which it received before the lease was read. A pause or a delay
        therefore cannot extend the timeout.
        """
        seconds = min(self._lease_remaining(), TIMEOUT_MAX_S) - MARGIN_S
        if seconds < 1:
            return False
        deadline = time.monotonic() + seconds + MARGIN_S
        self._deadline = max(self._deadline, deadline)  # Until the server replies, it may have either timeout.
        timeout = f"GREATEST(1, FLOOR({seconds:.3f} - GREATEST(0, {_NOW} - @previous)))"
        self._keeper.execute(f"SET SESSION wait_timeout = CAST({timeout} AS UNSIGNED), @previous = {_NOW}")
        self._deadline = deadline
        return True

    def _kill(self) -> None:
        try:
            for statement in _KILL:
                self._keeper.execute(statement.format(id=self._watched_id))
        except pymysql.err.Error as error:
            if error.args[0] != _NO_SUCH_CONNECTION:
                raise
