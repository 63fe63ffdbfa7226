"""Makes up the history of a busy night, in which one job holds one lock for 40 minutes and delays many others.

The history is written straight into a node's store before the node first starts, which takes about a second for 100,000
holds. Use `running(records=night.records())` for a node in the test's process, or `night.write(...)` for each data
directory of real nodes. To look at a night in the console:

    python -m tests.support.night /tmp/night --holds 100000 && lockd serve --data-dir /tmp/night
"""

import argparse
import asyncio
import random
import time
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from lockd.history import records as stored
from lockd.machine.tables import Change, Scalars
from lockd.persistence.open_store import open_store
from lockd.proto import log_pb2 as pb
from lockd.raft.codec import encode_change

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS

CULPRIT = "reindex@batch7:4242"
CULPRIT_LOCK = "db/orders/load"
CULPRIT_HELD_MS = 40 * MINUTE_MS
DELAYED = "invoices@web3:1207"
"""This job asks for the culprit's lock one minute after the culprit got it, and does nothing else all night."""

QUEUED_BEHIND = 12
"""This many more jobs join the queue behind the culprit, whatever the size of the night. Every third one gives up."""

_DATABASES = ("orders", "users", "billing", "search", "catalog", "events", "audit", "stock")
_JOBS = {"db": ("load", "nightly load"), "export": ("export", "customer export"), "ci": ("build", "")}
_TIMEOUT_MS = 2 * MINUTE_MS


class Request(NamedTuple):
    """One request for a lock. Times are in milliseconds since the start of the night."""

    name: str
    owner: str
    reason: str
    asked_ms: int
    granted_ms: int | None
    """The time of the grant, or None if the request timed out."""
    ended_ms: int
    end: pb.End
    is_shared: bool = False


class Night:
    """Contains the requests of a night that lasts `hours` and ends now. The same arguments give the same requests.

    There are exactly `holds` holds, on about `names` locks. `load` is the share of the time for which a lock is held,
    which is roughly the share of the requests that have to wait. No routine hold lasts longer than four minutes, so a
    night with few holds for each lock is quieter than that.
    """

    def __init__(self, holds: int = 2_000, *, hours: float = 8, names: int = 100, load: float = 0.1) -> None:
        self.length_ms = int(hours * HOUR_MS)
        self.until_unix_ms = int(1000 * time.time())
        self.from_unix_ms = self.until_unix_ms - self.length_ms
        self.culprit_began_ms = self.length_ms * 3 // 8
        self._random = random.Random(holds)
        self.requests = list(self._incident())
        others = [name for name in _names(names) if name != CULPRIT_LOCK]
        left = holds - sum(request.granted_ms is not None for request in self.requests)
        assert left >= 0, "the incident alone has more holds"
        assert hours >= 2, "the night is too short for the incident"
        for index, name in enumerate(others):
            self.requests += self._routine(name, left // len(others) + (index < left % len(others)), load)

    def _incident(self) -> Iterator[Request]:
        """Yields the culprit's hold and the requests that queue behind it."""
        began_ms = self.culprit_began_ms
        free_ms = began_ms + CULPRIT_HELD_MS
        yield Request(CULPRIT_LOCK, CULPRIT, "rebuild the order index", began_ms, began_ms, free_ms, pb.RELEASED)
        for index in range(1 + QUEUED_BEHIND):
            owner = f"load@worker{index}:{3100 + index}" if index else DELAYED
            asked_ms = began_ms + (1 + 2 * index) * MINUTE_MS
            if index % 3 == 2:
                yield Request(CULPRIT_LOCK, owner, "nightly load", asked_ms, None, asked_ms + 10 * MINUTE_MS, pb.LEFT)
            else:
                yield Request(CULPRIT_LOCK, owner, "nightly load", asked_ms, free_ms, free_ms + 20_000, pb.RELEASED)
                free_ms += 20_000

    def _routine(self, name: str, holds: int, load: float) -> Iterator[Request]:
        """Yields requests for one lock that arrive at random, and are served in order."""
        chance, (job, reason) = self._random.random, _JOBS[name.partition("/")[0]]
        length_ms = self.length_ms - 15 * MINUTE_MS  # The last requests need time to finish.
        mean_ms = min(2 * MINUTE_MS, load * length_ms / max(1, holds))
        free_ms = 0
        for asked_ms in sorted(1 + int(length_ms * chance()) for _ in range(holds)):
            worker = int(20 * chance())
            owner = f"{job}@worker{worker}:{3100 + worker}"
            if free_ms - asked_ms > _TIMEOUT_MS:
                yield Request(name, owner, reason, asked_ms, None, asked_ms + _TIMEOUT_MS, pb.LEFT)
                asked_ms += _TIMEOUT_MS  # The job tries again.
            granted_ms, luck = max(asked_ms, free_ms), chance()
            free_ms = min(self.length_ms - 1, granted_ms + 1 + int(2 * mean_ms * chance()))
            end = pb.BROKEN if luck < 0.001 else pb.EXPIRED if luck < 0.004 else pb.RELEASED
            yield Request(name, owner, reason, asked_ms, granted_ms, free_ms, end)

    def share(self, fraction: float) -> None:
        """Makes this fraction of the routine requests shared. They still take turns, as exclusive ones do."""
        self.requests = [
            request._replace(is_shared=request.name != CULPRIT_LOCK and self._random.random() < fraction)
            for request in self.requests
        ]

    def records(self, *, may_thin: bool = False) -> dict[bytes, bytes]:
        """Returns the contents of a new node's store. The node keeps the whole night unless `may_thin` is true."""
        records = {stored.number_key(stored.WALL, 0): stored.encode_number(self.from_unix_ms)}
        granted = sorted((each for each in self.requests if each.granted_ms is not None), key=attrgetter("granted_ms"))
        tokens = {id(request): token for token, request in enumerate(granted, 1)}
        revision = 0
        for request in sorted(self.requests, key=attrgetter("ended_ms")):
            name, owner, reason, asked_ms, granted_ms, ended_ms, end, is_shared = request
            token = tokens.get(id(request), 0)
            row = pb.Past(
                token=token, owner=owner, reason=reason, since_ms=granted_ms or asked_ms, ended_ms=ended_ms, end=end
            )
            if is_shared:
                row.wants.add(name=name, mode=pb.SHARED)
            if end == pb.LEFT:
                row.why = "timed out"
            elif end == pb.BROKEN:
                row.why, row.by = "the job hangs", "oncall@desk"
            revision += 2
            if granted_ms is not None and granted_ms > asked_ms:
                records[stored.number_key(stored.WAITS, token)] = stored.encode_number(asked_ms)
                revision += 2
            key = stored.cursor_of_end(name, revision).key
            records[key] = row.SerializeToString()
            records[stored.number_key(stored.TIMES, revision)] = stored.encode_time(ended_ms, [(token, key)])
        thinned = 0 if may_thin else revision  # No window has a number this high.
        head = stored.Head(revision, 1, 0, clock_ms=self.length_ms, wall_ms=self.until_unix_ms, thinned=thinned)
        scalars = Scalars(clock_ms=self.length_ms, last_token=len(tokens), revision=revision)
        key, data = encode_change(Change("scalars", None, scalars))
        assert data is not None
        return records | {stored.HEAD: head.encoded(), key: data}

    def write(self, *data_dirs: Path, may_thin: bool = False) -> None:
        """Writes the night into the data directories of nodes 1, 2 and so on, none of which may have run yet."""
        records = self.records(may_thin=may_thin)
        for node_id, data_dir in enumerate(data_dirs, 1):
            data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            store = open_store(data_dir / "store", node_id=node_id)
            try:
                asyncio.run(store.write(records))
            finally:
                store.close()


def _names(count: int) -> list[str]:
    names = [f"db/{database}/{step}" for database in _DATABASES for step in ("load", "vacuum")]
    more = range(max(0, count - len(names)))
    return names + [f"export/customer-{index}" if index % 3 else f"ci/project-{index}/build" for index in more]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Writes a made-up night into the data directory of a new node.")
    parser.add_argument("data_dir", type=Path)
    parser.add_argument("--holds", type=int, default=100_000)
    arguments = parser.parse_args()
    Night(arguments.holds).write(arguments.data_dir)
