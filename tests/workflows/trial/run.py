"""Handovers while everything that takes part in them is killed at random moments: `make kills`.

    python -m tests.workflows.trial.run --kills 100 --seed 7

Each handover has to end, once and with success; each target has to be whole at every moment, and to have the content of
the last handover at the end; and no lock, no half copy and no job may be left.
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

from lockd.workflows.jobs import Job, State
from tests.support.eventually import eventually
from tests.workflows.trial.databases import Place
from tests.workflows.trial.world import World, made

TARGETS = ("homo_sapiens", "mus_musculus", "danio_rerio")
UNDER_WAY = 8
NEW_MAX = 2  # for each that is killed: to make one takes a while
DOWN_MAX_S = 3.0
BETWEEN_MAX_S = 3.0
ENDS_WITHIN_S = 240.0
SUBMITTED_WITHIN_S = 60.0


@dataclass(frozen=True, slots=True)
class Handed:
    """One database on its way. content: its number."""

    token: str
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
        """A new content for one of the targets."""
        content = len(self.handed) + 1
        source, target = self.chance.choice(self.world.places)
        species = self.chance.choice(TARGETS)
        name = f"{species}_core_100_1"
        token = f"{species}-{content}"
        if source.folder:
            uri = Place(f"{source.uri}{content}/").make(name, content)
            given = {"src_uri": uri}
        else:
            uri = source.make(f"{species}{content}_core_100_1", content)
            given = {"src_uri": uri, "tgt_uri": target.database(name)}
        given |= {"contact": "ada@example.org", "comment": f"content {content}", "token": token}
        eventually(lambda: self.post(given), ENDS_WITHIN_S)
        self.handed.append(Handed(token, target, name, content))

    def post(self, given: dict[str, str]) -> bool:
        """False where the service does not answer. The same token again changes nothing."""
        request = urllib.request.Request(f"{self.world.url}/v1/handovers", json.dumps(given).encode())
        request.add_header("Content-Type", "application/json")
        try:
            with urllib.request.urlopen(request, timeout=SUBMITTED_WITHIN_S):
                return True
        except urllib.error.HTTPError as error:
            if error.code < 500:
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
        """Looks at the targets meanwhile."""
        end = time.monotonic() + seconds
        eventually(lambda: self.are_whole() and time.monotonic() >= end, seconds)

    def are_whole(self) -> bool:
        """Raises AssertionError where a target is not."""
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
        """Once nothing is killed any more."""
        eventually(lambda: not self.left(), ENDS_WITHIN_S)
        jobs = {each.token: self.job(each) for each in self.handed}
        assert {job.state for job in jobs.values()} == {State.SUCCEEDED}, [job.message for job in jobs.values()]
        last: dict[tuple[Place, str], tuple[float, int]] = {}
        for each in self.handed:
            reports = self.world.jobs.reports("handover", each.token)
            settled = [report.time for report in reports if report.message == "Metadata load complete"]
            place = each.target, each.name
            last[place] = max(last.get(place, (0.0, 0)), (settled[0], each.content))
        found = {place: place[0].content(place[1]) for place in last}
        assert found == {place: content for place, (_, content) in last.items()}
        eventually(lambda: not list(self.world.cluster.client().list()), 20)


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
        print(f"{len(trial.handed)} handovers have succeeded, each once. No lock is left.")
        print(f"Targets were whole in each of {trial.looks} looks.")
    shutil.rmtree(folder)  # what has failed can be looked at


if __name__ == "__main__":
    main()
