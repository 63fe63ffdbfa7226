"""Uses the adapters and fences in the manual of release 0.21. ../README.md says when it may change.

    python dropins.py ENDPOINT FOLDER hold    takes locks, says so, and holds them until stdin ends
    python dropins.py ENDPOINT FOLDER meet    checks that the other process's locks and marks keep it out

The two processes run different releases.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from sqlalchemy import create_engine
from tooz import coordination

from lockd_client import LockdClient, distributed_lock
from lockd_client.ensembl import LockException, ResourceLocker
from lockd_client.fence import StaleToken
from lockd_client.fence.file import FileFence, FileMarks
from lockd_client.fence.sql import SqlFence, SqlMarks
from lockd_client.redis_lock import Lock

PATH, NAME = "/data/results ü", "ci/döner"
SEEN = 100
"""The holder shows this token to the fences."""


class Sides:
    """Contains the adapters and fences for one endpoint."""

    def __init__(self, endpoint: str, folder: Path) -> None:
        distributed_lock.update_config([{"type": "lockd", "config": {"endpoints": [endpoint]}}])
        self.client = LockdClient(endpoints=[endpoint])
        self.locker = ResourceLocker(f"lockd://{endpoint}")
        engine = create_engine(f"sqlite:///{folder}/marks.db")
        fence = SqlFence()
        fence.metadata.create_all(engine)
        (folder / "marks").mkdir(exist_ok=True)
        self.fences = (
            SqlMarks(engine, fence).check,
            FileMarks(folder / "marks").check,
            lambda _, token: FileFence(folder / "report.csv").check(token),
        )

    @contextmanager
    def coordinator(self, endpoint: str, member: bytes) -> Iterator[coordination.CoordinationDriver]:
        coordinator = coordination.get_coordinator(f"lockd://{endpoint}", member)
        coordinator.start(start_heart=True)
        try:
            yield coordinator
        finally:
            coordinator.stop()


def hold(sides: Sides, endpoint: str) -> None:
    with ExitStack() as held:
        held.enter_context(distributed_lock.get_lock(PATH))
        held.enter_context(Lock(sides.client, NAME, timeout=60))
        coordinator = held.enter_context(sides.coordinator(endpoint, b"one"))
        held.enter_context(coordinator.get_lock(NAME.encode()))
        lock = sides.locker.lock("a pipeline", NAME + "/db", "write")
        for check in sides.fences:
            check(NAME, SEEN)
        print("holds", flush=True)  # noqa: T201  # This is the program's output.
        sys.stdin.read()
        sides.locker.unlock(lock)


def meet(sides: Sides, endpoint: str) -> None:
    assert distributed_lock.get_lock(PATH).acquire(blocking=False) is False
    assert distributed_lock.get_read_lock(PATH).acquire(blocking=False) is False
    assert Lock(sides.client, NAME).acquire(blocking=False) is False
    with sides.coordinator(endpoint, b"two") as coordinator:
        assert coordinator.get_lock(NAME.encode()).acquire(blocking=False) is False
    (lock,) = sides.locker.get_locks(client_name="a pipeline")
    assert (lock.resource.uri, lock.lock_type, lock.created.year > 2000) == (NAME + "/db", "write", True)
    assert lock.client_id == sides.locker.get_client("a pipeline").client_id
    try:
        sides.locker.lock("another", NAME + "/db", "read")
        raise AssertionError("two have one resource")
    except LockException:
        pass
    for check in sides.fences:
        try:
            check(NAME, SEEN - 1)
            raise AssertionError(f"{check} let an old token pass")
        except StaleToken:
            check(NAME, SEEN + 1)


def main(endpoint: str, folder: str, what: str) -> None:
    sides = Sides(endpoint, Path(folder))
    with sides.client, sides.locker:
        (hold if what == "hold" else meet)(sides, endpoint)


if __name__ == "__main__":
    main(*sys.argv[1:])
