"""Compares the LevelDB store with a dictionary, through random writes, views, compactions and reopenings.

LevelDB's faults depend on where its table files end. Long keys fill several files quickly, and make a file as likely to
end at a deletion as at a value. LevelDB also compacts in the background, so a seed does not fix the files exactly.
"""

import random
from contextlib import closing
from itertools import islice
from pathlib import Path

from lockd.persistence.open_store import open_store

KEYS = [b"%04d" % number + bytes(8_000 + number * 7_919 % 8_000) for number in range(600)]


class Reader:
    """Reads a view, and checks it against the records of its moment. One scan stays open between the checks."""

    def __init__(self, view, records):
        self.view = view
        self._records = dict(records)
        self._scan = view.scan(b"")
        self._unread = iter(sorted(records.items()))

    def check(self, chance):
        assert_same(islice(self._scan, 50), islice(self._unread, 50))
        check_sample(self.view, self._records, chance)


class Comparison:
    """Makes the same changes to a store and a dictionary."""

    def __init__(self, path, chance):
        self._path = path
        self._chance = chance
        self._store = open_store(path, node_id=1)
        self._records = {}
        self._readers = []

    async def change(self, most):
        """Puts or deletes a range of up to `most` keys, and usually compacts that range."""
        chance = self._chance
        count = chance.randint(most // 2, most)
        first = chance.randint(0, len(KEYS) - count)
        keys = KEYS[first : first + count]
        deletes = chance.choice(keys) in self._records and chance.random() < 0.8
        batch = {key: None if deletes else chance.randbytes(chance.randrange(20)) for key in keys}
        await self._store.write(batch)
        self._records = {key: value for key, value in (self._records | batch).items() if value is not None}
        if chance.random() < 0.8:
            self._store._db.compact_range(start=keys[0], stop=keys[-1])
        check_sample(self._store, self._records, chance)
        for reader in self._readers:
            reader.check(chance)

    def open_view(self):
        self._readers.append(Reader(self._store.view(), self._records))

    def close_most_views(self):
        self._chance.shuffle(self._readers)
        while self._readers and self._chance.random() < 0.9:
            self._readers.pop().view.close()

    def reopen(self):
        self._readers.clear()
        self._store.close()
        self._store = open_store(self._path, node_id=1)

    def check_all(self):
        assert_same(self._store.scan(b""), sorted(self._records.items()))

    def close(self):
        self._store.close()


def check_sample(source, records, chance):
    """Checks a few lookups and a short scan of a store or a view."""
    for key in chance.sample(KEYS, 2):
        assert source.get(key) == records.get(key), f"the lookup of {key[:4]} is wrong"
    start = chance.choice(KEYS)
    prefix = start[:2]
    expected = sorted((key, value) for key, value in records.items() if key.startswith(prefix) and key >= start)
    assert_same(source.scan(prefix, start), expected)


def assert_same(scanned, expected):
    found = [(key[:4], value) for key, value in scanned]
    wanted = [(key[:4], value) for key, value in expected]
    assert found == wanted, (
        f"a scan has the extra records {set(found) - set(wanted)}, and lacks {set(wanted) - set(found)}"
    )


async def compare_with_dictionary(path: Path, seed: int, rounds: int) -> int:
    """Changes a new store at random, and returns the most table files that it had. Raises AssertionError.

    Each round makes large changes while views are open, and then small ones, whose compactions take single files.
    """
    chance = random.Random(seed)
    tables = 0
    with closing(Comparison(path, chance)) as both:
        for _ in range(rounds):
            for _ in range(chance.randint(1, 3)):
                both.open_view()
                await both.change(len(KEYS))
            both.close_most_views()
            if chance.random() < 0.3:
                both.reopen()
            for _ in range(chance.randint(2, 6)):
                await both.change(4)
            both.check_all()
            tables = max(tables, len(list(path.glob("*.ldb"))))
    return tables
