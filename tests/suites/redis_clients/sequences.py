"""Makes the same seeded random calls of a library against a real Redis and against lockd, and compares the results.

Both must give the same answer to each call, and must hold the same keys with matching values and times to live.
No lease may end before Redis's key does.
"""

import contextlib
import math
import random
import secrets
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import redis

from lockd_client import LockdClient
from tests.suites.redis_clients.libraries import PREFIX, Library
from tests.suites.redis_clients.nodes import HOST
from tests.support.eventually import eventually
from tests.support.json_process import JsonProcess

DATABASES = (0, 0, 0, 0, 3)
"""The database of each client."""

NAMES = ("a", "a/b", "/data/é x.lock")
VALUES = (b"1", b"\x00\xff\r\n\x80")
"""Values that several clients choose, instead of a random one."""

TTLS_MS = (1_000_000, 2_000_000, 5_000_000)
"""These are long enough that nothing expires by itself, and far enough apart to tell which one is in force."""

ACQUIRING = ("acquire", "acquire_as")
SHORT_TTL_MS = 2_000
ROUNDING_MS = 50

STALL_S = 0.4
"""lockd leaves a lease as it is if a command to shorten it was delayed. That may happen once a step takes this long."""

Step = dict[str, Any]
Key = tuple[int, str]


def steps(library: Library, names: Sequence[str], generator: random.Random, holders: set[int]) -> Iterator[Step]:
    """Yields calls without end. `lose` is not a driver's call: it takes a lock away from its holder.

    `holders` are the clients that believe that they hold a lock. They make most of the calls that need one.
    """

    def new(client: int) -> Step:
        chosen = generator.choices(names, k=generator.randint(1, library.names_max))
        ttl = generator.choice(TTLS_MS if library.needs_ttl else (*TTLS_MS, None))
        return {"do": "new", "client": client, "names": chosen, "ttl": ttl, "db": DATABASES[client]}

    yield from map(new, range(len(DATABASES)))
    while True:
        call = generator.choice(["new", "lose", *4 * ["acquire"], *3 * ["release"], *library.calls])
        by_holder = holders and call not in ("new", *ACQUIRING) and generator.random() < 0.8
        client = generator.choice(sorted(holders) if by_holder else range(len(DATABASES)))
        if call == "new":
            yield new(client)
        elif call == "lose":
            yield {"do": call, "name": generator.choice(names)}
        elif call in ("extend", "add"):
            yield {"do": call, "client": client, "ttl": generator.choice(TTLS_MS)}
        elif call == "acquire_as":
            yield {"do": call, "client": client, "value": generator.choice(VALUES).hex()}
        else:
            yield {"do": call, "client": client}


class Side:
    """A library's driver on one server, with connections for looking at that server's keys."""

    def __init__(self, library: Library, port: int, stack: contextlib.ExitStack) -> None:
        self.driver: JsonProcess = stack.enter_context(library.start(port))
        self.databases = {db: stack.enter_context(redis.Redis(HOST, port, db)) for db in set(DATABASES)}
        self._numbers: dict[bytes, int] = {}

    def answer(self) -> Any:
        answer = self.driver.answer()
        return answer["error"] if isinstance(answer, dict) else answer

    def keys(self, names: Sequence[str]) -> tuple[dict[Key, object], dict[Key, int]]:
        """Returns the value and the PTTL of each key. Random values are numbered in the order of their appearance."""
        values: dict[Key, object] = {}
        ttls: dict[Key, int] = {}
        for db, connection in self.databases.items():
            pipeline = connection.pipeline(transaction=False)
            for name in names:
                pipeline.get(name).pttl(name)
            found = pipeline.execute()
            for name, value, ttl in zip(names, found[::2], found[1::2], strict=True):
                is_random = value is not None and value not in VALUES
                values[db, name] = self._numbers.setdefault(value, len(self._numbers)) if is_random else value
                ttls[db, name] = ttl
        return values, ttls


class Comparison:
    """Runs one library against both servers until the `with` block ends. `client` is connected to lockd."""

    def __init__(self, library: Library, redis_port: int, lockd_port: int, client: LockdClient) -> None:
        self._library, self._client = library, client
        with contextlib.ExitStack() as stack:
            self._real, self._ours = (Side(library, port, stack) for port in (redis_port, lockd_port))
            self._stack = stack.pop_all()
        self._has_stalled = False
        self.answers: Counter[tuple[str, str]] = Counter()
        """How often each call gave each answer."""

    def __enter__(self) -> Comparison:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def run(self, seed: int, count: int, *, keys_every: int = 1, with_expiry: bool = False) -> None:
        """Compares one sequence, on new keys. The keys are compared after every `keys_every` steps.

        `with_expiry` adds some seconds of waiting for a lock to expire.
        """
        folder = secrets.token_hex(4)
        names, generator = [f"{PREFIX}{folder}/{name}" for name in NAMES], random.Random(seed)
        began, done, holders = time.monotonic(), [], set[int]()
        self._has_stalled, latest = False, began
        try:
            for _, step in zip(range(count), steps(self._library, names, generator, holders), strict=False):
                done.append(step)
                if step["do"] == "lose":
                    self._lose(step["name"], names)
                elif self._call(step) is True and step["do"] in ACQUIRING:
                    holders.add(step["client"])
                elif step["do"] in ("new", "release"):
                    holders.discard(step["client"])
                self._has_stalled |= time.monotonic() - latest > STALL_S
                latest = time.monotonic()
                if len(done) % keys_every == 0:
                    self._compare_keys(names, began)
                if with_expiry and len(done) == count // 2:
                    self._expire(names)
                    latest = time.monotonic()
        except AssertionError as error:
            error.add_note(f"seed {seed}, step {len(done)}; the last steps:\n" + "\n".join(map(str, done[-25:])))
            raise

    def never_succeeded(self) -> set[str]:
        """Returns the calls that have only failed so far, which would make the comparison worthless."""
        succeeded = {call for call, answer in self.answers if answer in ("True", "None", "ran")}
        return {"acquire", "release", *self._library.calls} - succeeded

    def _call(self, step: Step) -> Any:
        """Calls Redis first, so that lockd's lease cannot have begun earlier than Redis's."""
        answers = []
        for side in (self._real, self._ours):
            side.driver.ask(**step)
            answers.append(side.answer())
        assert answers[0] == answers[1], f"Redis answered {answers[0]!r}, and lockd {answers[1]!r}"
        self.answers[step["do"], str(answers[0])] += 1
        return answers[0]

    def _lose(self, name: str, names: Sequence[str]) -> None:
        """Breaks the hold on a name in lockd, and deletes all the keys of that hold in Redis."""
        for holder in self._client.holders(name):
            lost = [each for each in names if holder.token in (other.token for other in self._client.holders(each))]
            assert self._client.break_hold(holder.token, reason="a test", stop_within=0)
            assert self._real.databases[0].delete(*lost) == len(lost)

    def _expire(self, names: Sequence[str]) -> None:
        """Lets client 0's lock expire, so that the following steps have a holder that is late."""
        self._lose(names[0], names)
        self._call({"do": "new", "client": 0, "names": names[:1], "ttl": SHORT_TTL_MS, "db": 0})
        assert self._call({"do": "acquire", "client": 0}) is True
        eventually(lambda: not self._ours.databases[0].exists(names[0]))
        assert not self._real.databases[0].exists(names[0]), "the lease ended before Redis's key"
        self._call({"do": "new", "client": 1, "names": names[:1], "ttl": TTLS_MS[0], "db": 0})
        assert self._call({"do": "acquire", "client": 1}) is True
        self._call({"do": "release", "client": 0})
        self._call({"do": "new", "client": 0, "names": names[:1], "ttl": TTLS_MS[0], "db": 0})

    def _compare_keys(self, names: Sequence[str], began: float) -> None:
        leases = {name: [each.lease_remaining for each in self._client.holders(name)] for name in names}
        our_values, our_ttls = self._ours.keys(names)
        values, ttls = self._real.keys(names)
        assert our_values == values, f"Redis has {values}, and lockd {our_values}"
        tolerance_ms = 1000 * (time.monotonic() - began) + ROUNDING_MS
        for (db, name), ttl in ttls.items():
            ours = our_ttls[db, name]
            longest = math.inf if self._has_stalled else ttl + tolerance_ms
            is_close = ttl - tolerance_ms <= ours <= longest if ttl >= 0 else ours == ttl
            assert is_close, f"the PTTL of {name} is {ttl} in Redis, and {ours} in lockd"
            if db == 0:
                assert len(leases[name]) == (ttl != -2), f"{name} has the PTTL {ttl}, and the leases {leases[name]}"
                assert ttl < 0 or 1000 * leases[name][0] >= ttl, f"{name} has {ttl} ms, and a lease of {leases[name]} s"
