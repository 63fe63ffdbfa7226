"""Checks what test clients observed for overlaps, lost successes, gaps in a watch and unfair queues.

The checker knows nothing of lockd's state. It sees only the records of `tally.py`, from any number of processes.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from tests.support.tally import Attempt, Hold, Seen, Tally

QUEUES = "queue/"
"""Locks under this prefix must be granted in order of arrival. Each request for one needs an owner of its own."""

WINDOW_S = 180.0
"""A hold is remembered for this long after its end. No client takes longer to report a hold that might overlap it."""


class Violation(AssertionError):
    """The clients observed something that lockd guarantees against."""


def check_exclusion(holds: Sequence[Hold]) -> None:
    """Raises Violation if conflicting holds overlap, or if fencing tokens are repeated or out of order."""
    _check_overlaps(holds)
    _check_tokens([hold for hold in holds if hold.token and not hold.continues])


def _check_overlaps(holds: Sequence[Hold]) -> None:
    latest: dict[tuple[str, bool], Hold] = {}  # This has the hold that ends last, by name and mode.
    for hold in sorted((hold for hold in holds if hold.start < hold.end), key=lambda hold: hold.start):
        for name in hold.names:
            for shared in (False,) if hold.shared else (False, True):
                if (before := latest.get((name, shared))) is None:
                    continue
                if hold.start < before.end:
                    raise Violation(f"{name} had two holders: {before} and {hold}")
                if 0 < hold.token < before.token:
                    raise Violation(f"{name} had token {hold.token} after token {before.token}: {before} and {hold}")
            if (name, hold.shared) not in latest or hold.end > latest[name, hold.shared].end:
                latest[name, hold.shared] = hold


def _check_tokens(grants: Sequence[Hold]) -> None:
    """Checks that each token is unique, and higher than all that were granted before it was requested."""
    by_token = sorted(grants, key=lambda hold: hold.token, reverse=True)
    earliest = None  # Of the holds with higher tokens, this one began first.
    for index, hold in enumerate(by_token):
        if index and by_token[index - 1].token == hold.token:
            raise Violation(f"token {hold.token} was granted twice: {by_token[index - 1]} and {hold}")
        if earliest and earliest.start < hold.asked:
            raise Violation(f"token {hold.token} was requested after token {earliest.token} was granted: {hold}")
        if not earliest or hold.start < earliest.start:
            earliest = hold


def check_runs(attempts: Iterable[Attempt], recorded: Mapping[tuple[str, str], int]) -> None:
    """Raises Violation if a success was lost, repeated or made up.

    `attempts` must be complete. `recorded` has the token of each success that the cluster knows, by name and key.
    """
    by_work = defaultdict[tuple[str, str], list[Attempt]](list)
    for attempt in attempts:
        by_work[attempt.name, attempt.key].append(attempt)
    for work, tries in by_work.items():
        success = recorded.get(work)
        finished = {each.token for each in tries if each.outcome in ("succeeded", "unknown")}
        if success and success not in finished:
            raise Violation(f"{work} counts as done with token {success}, but that attempt did not finish: {tries}")
        for each in tries:
            if each.outcome in ("succeeded", "skipped") and not (success and each.token in (0, success)):
                raise Violation(f"a success was lost: {each}, but the recorded success has token {success}")
            if success and each.token > success:
                raise Violation(f"{work} ran again after it had succeeded with token {success}: {each}")


class _Queues:
    """Follows the events of the locks under QUEUES, and checks that no request overtakes one that it conflicts with."""

    def __init__(self) -> None:
        self.dropped: list[Seen] = []
        """The events that show a request losing its place, or a hold ending without a release."""
        self.granted: dict[int, Seen] = {}
        self.contested = 0
        """The number of requests that had to wait."""
        self.has_unknown_waiters = False
        """Whether requests may be waiting whose arrival no watcher has seen."""
        self._waiting: list[Seen] = []
        self._served: set[str] = set()

    def skip_events(self) -> None:
        self._waiting.clear()
        self.has_unknown_waiters = True

    def follow(self, event: Seen) -> None:
        if not any(name.startswith(QUEUES) for name in event.wants):
            return
        owners = [each.owner for each in self._waiting]
        place = owners.index(event.owner) if event.owner in owners else len(owners)
        if event.kind == "WAITING":
            self.contested += 1
            self._waiting.append(event)
            if event.owner in owners:
                self.dropped.append(event)
        elif event.kind == "GRANTED":
            is_unknown = self.has_unknown_waiters and event.owner not in owners
            for earlier in [] if is_unknown else self._waiting[:place]:
                if any(not (shared and event.wants[name]) for name, shared in _common(earlier, event)):
                    raise Violation(f"{event.owner} overtook {earlier.owner}: {event}")
            del self._waiting[place : place + 1]
            self.granted[event.token] = event
            if event.owner in self._served:
                self.dropped.append(event)
            self._served.add(event.owner)
        elif event.kind in ("LEFT", "EXPIRED", "BROKEN"):
            self.dropped.append(event)
            if event.kind == "LEFT":
                del self._waiting[place : place + 1]


def _common(event: Seen, other: Seen) -> list[tuple[str, bool]]:
    return [(name, shared) for name, shared in event.wants.items() if name in other.wants]


class Checker:
    """Checks tallies as they arrive. It forgets old holds, so that a run can be long."""

    def __init__(self) -> None:
        self.grants = 0
        """The number of grants that have been checked."""
        self.attempts: list[Attempt] = []
        self.revisions: dict[str, int] = {}
        """The latest revision that each watcher has reported."""
        self.compactions = 0
        """How often a watcher was told that it has missed events. That is an error, and not a silent gap."""
        self.queues = _Queues()
        self._holds: list[Hold] = []
        self._events: dict[int, Seen] = {}  # These are the events that some watcher has yet to report.
        self._granted: set[int] = set()
        self._answered: set[int] = set()
        self._has_skipped_grants = False

    @property
    def held(self) -> dict[str, int]:
        """The fencing tokens of the holds that were never released, by lock name."""
        return {name: hold.token for hold in self._holds if hold.end == math.inf for name in hold.names}

    def add(self, tally: Tally) -> None:
        """Checks a tally, together with all earlier ones. Raises Violation."""
        self.grants += sum(not hold.continues for hold in tally.holds)
        self.attempts += tally.attempts
        self._answered.update(hold.token for hold in tally.holds)
        self._holds += tally.holds
        check_exclusion(self._holds)
        horizon = max((hold.start for hold in self._holds), default=0.0) - WINDOW_S
        self._holds = [hold for hold in self._holds if hold.end > horizon]
        self._add_events(tally.events)

    def _add_events(self, events: Sequence[Seen]) -> None:
        followed = max(self.revisions.values(), default=0)
        for event in events:
            if event.kind == "COMPACTED":
                self.compactions += 1
                self.revisions[event.watcher] = event.revision
                if event.revision > followed:
                    followed = event.revision
                    self.queues.skip_events()
                    self._has_skipped_grants = True
                continue
            previous = self.revisions.get(event.watcher, event.revision - 1)
            if event.revision != previous + 1:
                raise Violation(f"the watch of {event.watcher} went from revision {previous} to {event.revision}")
            self.revisions[event.watcher] = event.revision
            other = self._events.setdefault(event.revision, event)
            if other._replace(watcher=event.watcher) != event:
                raise Violation(f"two watchers disagree: {other} and {event}")
            if event.revision > followed:
                followed = event.revision
                self.queues.follow(event)
                if event.kind == "GRANTED":
                    self._note_grant(event.token)
        slowest = min(self.revisions.values(), default=0)
        self._events = {revision: event for revision, event in self._events.items() if revision > slowest}

    def _note_grant(self, token: int) -> None:
        if self._has_skipped_grants:
            self._granted.update(range(max(self._granted, default=token), token))
            self._has_skipped_grants = False
        self._granted.add(token)

    def check_places_kept(self, until: int) -> None:
        """Raises Violation if a request lost its place in a queue by revision `until`, and excuses later losses."""
        if dropped := [event for event in self.queues.dropped if event.revision <= until]:
            raise Violation(f"a request lost its place in the queue: {dropped[:5]}")
        if self.queues.dropped:
            self.excuse_lost_places()

    def excuse_lost_places(self) -> None:
        """Forgets the requests that were withdrawn so far, as they may be during an outage."""
        self.queues.dropped.clear()
        self.queues.granted.clear()

    def finish(self, recorded: Mapping[tuple[str, str], int]) -> None:
        """Makes the checks that need every client to have stopped, and every watcher to have caught up.

        `recorded` has the token of each success that the cluster knows, by name and key.
        """
        check_runs(self.attempts, recorded)
        first, last = min(self._granted, default=0), max(self._granted, default=0)
        if unseen := sorted(token for token in self._answered - self._granted if first < token < last):
            raise Violation(f"no watch showed the grants of tokens {unseen[:5]}")
        if unanswered := [event for token, event in self.queues.granted.items() if token not in self._answered]:
            raise Violation(f"no client was told of these grants: {unanswered[:5]}")
