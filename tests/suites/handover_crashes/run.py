"""Runs handovers while the processes that take part in them are killed at random moments.

    python -m tests.suites.handover_crashes.run --kills 100 --seed 7

Each handover must succeed exactly once. Each target must be complete at every moment, and must end with the content of
its last handover. No lock, partial copy or unfinished job may remain.
"""

import argparse
import json
import random
import shutil
import signal
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from sqlalchemy import text

from lockd.workflows.jobs import Job, State
from tests.suites.handover_crashes.databases import Place, connected
from tests.suites.handover_crashes.world import World, made
from tests.support.eventually import POLL_S, TIMEOUT_S, eventually, sleep_in_real_time

TARGETS = ("homo_sapiens", "mus_musculus", "danio_rerio")
UNDER_WAY = 8
NEW_MAX = 2  # new handovers for each kill, since creating a source takes a while
DOWN_MAX_S = 3.0
BETWEEN_MAX_S = 3.0
ENDS_WITHIN_S = 240.0


@dataclass(frozen=True, slots=True)
class Handed:
    """A submitted handover. `content` is the number that every row of its database carries."""

    token: str
    source_uri: str
    target: Place
    name: str
    content: int


class Trial:
    def __init__(self, world: World, seed: int) -> None:
        self.world, self.chance = world, random.Random(seed)
        self.handed: list[Handed] = []
        self.killed: Counter[str] = Counter()
        self.looks = 0

    def submit(self) -> None:
        """Submits a handover of new content to one of the targets."""
        content = len(self.handed) + 1
        source, target = self.chance.choice(self.world.places)
        species = self.chance.choice(TARGETS)
        name = f"{species}_core_100_1"
        token = f"{species}-{content}"
        if source.folder:
            uri = Place(f"{source.uri}{content}/").make(name, content)
            given = {"src_uri": uri}
        else:
            uri = source.make(f"user{content}_{name}", content)  # A personal copy may replace its species' database.
            given = {"src_uri": uri, "tgt_uri": target.database(name)}
        given |= {"contact": "ada@example.org", "comment": f"content {content}", "token": token}
        eventually(lambda: self.post(given), ENDS_WITHIN_S)
        self.handed.append(Handed(token, uri, target, name, content))

    def post(self, given: dict[str, str]) -> bool:
        """Submits a handover, and returns False if the service does not answer. Repeating it is harmless."""
        request = urllib.request.Request(f"{self.world.url}/v1/handovers", json.dumps(given).encode())
        request.add_header("Content-Type", "application/json")
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S):
                return True
        except urllib.error.HTTPError as error:
            if error.code < 500:
                error.add_note(error.read().decode())
                raise
            return False
        except OSError:
            return False

    def run(self, kills: int) -> None:
        names = sorted(self.world.victims)
        for number in range(1, kills + 1):
            for _ in range(min(NEW_MAX, UNDER_WAY - self.left())):
                self.submit()
            self.rest(self.chance.uniform(0, BETWEEN_MAX_S))
            victim = self.chance.choice(names)
            start = self.world.victims[victim]()
            self.killed[victim] += 1
            print(f"{number}: {victim}; {self.ended()} of {len(self.handed)} handovers have ended", flush=True)
            self.rest(self.chance.uniform(0, DOWN_MAX_S))
            start()

    def rest(self, seconds: float) -> None:
        """Checks the targets again and again for this many seconds."""
        end = time.monotonic() + seconds
        while self.are_whole() and time.monotonic() < end:
            sleep_in_real_time(POLL_S)

    def are_whole(self) -> bool:
        """Raises AssertionError if a SQLite target is incomplete or mixes two contents."""
        for place, name in {(each.target, each.name) for each in self.handed}:
            if place.folder:
                place.content(name)
                self.looks += 1
        return True

    def job(self, each: Handed) -> Job:
        return self.world.jobs.get("handover", each.token)

    def ended(self) -> int:
        return sum(self.job(each).state.is_final for each in self.handed)

    def left(self) -> int:
        return len(self.handed) - self.ended()

    def check(self) -> None:
        """Waits for all handovers to end, and checks their outcome. Call this after the last kill."""
        eventually(lambda: not self.left(), ENDS_WITHIN_S)
        jobs = {each.token: self.job(each) for each in self.handed}
        assert {job.state for job in jobs.values()} == {State.SUCCEEDED}, [job.message for job in jobs.values()]
        eventually(lambda: not list(self.world.cluster.client().list()))
        self.check_targets()
        self.check_loads()
        self.check_leftovers()

    def check_targets(self) -> None:
        """Checks that each target has the content that was submitted last."""
        expected = {(each.target, each.name): each.content for each in self.handed}
        found = {(place, name): place.content(name) for place, name in expected}
        assert found == expected, f"the targets have {found}, but were last handed {expected}"

    def check_loads(self) -> None:
        """Checks that each handover has loaded its metadata once, and for each target in the order of submission."""
        with connected(self.world.metadata_uri) as connection:
            loaded = connection.scalars(text("SELECT token FROM lockd_loads ORDER BY load_id")).all()
        targets = {each.token: each.target.database(each.name) for each in self.handed}
        assert sorted(loaded) == sorted(targets), f"metadata were loaded for {loaded}"
        for target in set(targets.values()):
            submitted = [token for token in targets if targets[token] == target]
            found = [token for token in loaded if targets[token] == target]
            assert found == submitted, f"{target} was handed over in the order {submitted}, but loaded as {found}"

    def check_leftovers(self) -> None:
        """Checks that only sources and targets remain, and no partial or former copy."""
        expected = {uri for each in self.handed for uri in (each.source_uri, each.target.database(each.name))}
        for _, place in self.world.places:
            leftovers = [name for name in place.names() if place.database(name) not in expected]
            assert not leftovers, f"{place.uri} still has {leftovers}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(10_000))
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that nothing goes on without us
    folder = Path(tempfile.mkdtemp(prefix="lockd-kills-"))
    print(f"seed {options.seed}, logs in {folder}", flush=True)
    with made(folder) as world:
        trial = Trial(world, options.seed)
        began = time.monotonic()
        trial.run(options.kills)
        trial.check()
        print(f"{dict(trial.killed)} killed in {time.monotonic() - began:.0f} s")
        print(f"{len(trial.handed)} handovers have succeeded, once each and in order. No lock or partial copy is left.")
        print(f"Targets were whole in each of {trial.looks} looks.")
    shutil.rmtree(folder)  # what has failed can be looked at


if __name__ == "__main__":
    main()
