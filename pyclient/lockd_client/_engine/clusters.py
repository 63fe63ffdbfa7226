"""Decides which cluster a client belongs to when its endpoints may lead to more than one. No I/O happens here.

Every connection starts with a Status call, whose answer has the node's cluster ID. A client uses only nodes of the
cluster that it has chosen. It chooses, and changes its choice, after a survey that asks all of its endpoints:

- At first it chooses the only cluster that answers, or else the one that most of its endpoints lead to.
- It follows a cluster that was restored from a backup of its own, once its own has stopped working. A copy that has run
  beside its own cluster, such as one for staging, is followed only if most endpoints lead there.
- It starts afresh with an unrelated cluster once all of its endpoints lead there.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from lockd_client.proto import lockd_pb2

SHORT_WAIT_S = 0.1
"""The first call waits this long for the remaining endpoints if their answers are unlikely to change the choice."""

LONG_WAIT_S = 1.0
"""The first call waits this long for the remaining endpoints if their answers may change the choice of a cluster."""

RECHECK_FIRST_S, RECHECK_MAX_S = 0.5, 60.0
"""Endpoints that did not confirm the choice are asked again at intervals that double between these values."""


@dataclass(frozen=True, slots=True)
class Report:
    """One node's description of its cluster, taken from its Status response.

    `id` is empty if the node has none. `lineage` has the ID and those of the clusters that it was restored from.
    `connected` and `disconnected` are the client addresses of its peers. `is_misplaced` means that the node has noticed
    that it is from another cluster than its peers, and serves nobody.
    """

    id: str
    lineage: frozenset[str]
    has_leader: bool
    connected: frozenset[str]
    disconnected: frozenset[str]
    has_problems: bool
    is_misplaced: bool

    @classmethod
    def of(cls, status: lockd_pb2.StatusResponse) -> Report:
        return cls(
            id=status.cluster_id,
            lineage=frozenset(filter(None, (status.cluster_id, *status.restored_from))),
            has_leader=bool(status.leader_id) and status.role != "joining",
            connected=frozenset(peer.address for peer in status.peers if peer.connected),
            disconnected=frozenset(peer.address for peer in status.peers if not peer.connected),
            has_problems=bool(status.problems),
            is_misplaced=any(
                item.kind == "foreign_node" and item.node_id == status.node_id for item in status.problems
            ),
        )


class Membership(Enum):
    """The relation between a node and the cluster that the client has chosen."""

    OURS = auto()
    FOREIGN = auto()
    NOT_YET = auto()  # It has no ID yet, or belongs to a restored cluster that has not started.


class Decision(Enum):
    """The outcome of a survey, which asks all endpoints which cluster they belong to."""

    STAY = auto()
    MOVE = auto()  # The client has chosen another cluster, in which its tokens and sessions are still valid.
    START_AFRESH = auto()  # It has chosen a cluster that knows nothing of them.
    UNDECIDED = auto()  # It has not made a first choice, because no cluster has most of its endpoints.


class Clusters:
    """Tracks which cluster a client has chosen, and the survey of endpoints that may be running.

    `conflict` describes the clusters that the last survey found, and is empty if it found only one. `is_outvoted`
    means that most endpoints lead to another cluster than the chosen one, so that other clients take their locks there.
    """

    def __init__(self, endpoints: Sequence[str], timeout: float) -> None:
        self._endpoints = tuple(dict.fromkeys(endpoints))
        self._long_wait_s = min(LONG_WAIT_S, timeout / 4)
        self.chosen: Report | None = None
        self.is_provisional = False  # The first node has answered, and calls wait for the survey.
        self.is_outvoted = False
        self.conflict = ""
        self._conflict_time = -math.inf
        self._reports: dict[str, Report] = {}
        self._waiting: set[str] = set()
        self._failed: set[str] = set()
        self._seen_beside: set[str] = set()  # IDs of clusters that answered while the chosen one was working.
        self._started = math.inf
        self._is_confirmed = len(self._endpoints) == 1
        self._recheck_at, self._recheck_s = math.inf, RECHECK_FIRST_S

    @property
    def id(self) -> str:
        """The ID of the chosen cluster, or an empty string."""
        return "" if self.chosen is None or self.is_provisional else self.chosen.id

    @property
    def has_chosen(self) -> bool:
        """Whether a cluster has been chosen, at least provisionally."""
        return self.chosen is not None

    @property
    def expects_id(self) -> bool:
        """Whether the chosen cluster has no ID yet. It gets one once its leader has heard from all members."""
        return self.chosen is not None and not self.chosen.id

    @property
    def is_split(self) -> bool:
        """Whether the last survey proved that there are several clusters. A node may also just lack its ID so far."""
        return len({report.id for report in self._reports.values() if report.id}) > 1

    def conflict_since(self, time: float) -> str:
        """Returns the description of the conflicting clusters if a survey found them since `time`, or an
        empty string.
        """
        return self.conflict if self._conflict_time >= time else ""

    # ---- connections

    def classify(self, report: Report, time: float, *, was_ours: bool) -> Membership:
        """Decides whether a node belongs to the client's cluster and may be used.

        `was_ours` means that the node was accepted before on the same connection, or that such a node named it as its
        leader. That is how a client learns the ID that its cluster has just been given.
        """
        chosen = self.chosen
        if report.is_misplaced and (chosen is None or report.id != chosen.id):
            return Membership.FOREIGN
        if chosen is None:
            self.chosen, self.is_provisional = report, True
            self._recheck_at = time + self._recheck_s
            return Membership.OURS
        if report.id == chosen.id or (was_ours and not chosen.id):
            self.chosen = report
            return Membership.OURS
        if report.id:
            return Membership.NOT_YET if self._continues(report) and not report.has_leader else Membership.FOREIGN
        return Membership.OURS if was_ours else Membership.NOT_YET

    def note_failure(self, endpoint: str) -> None:
        """Remember that an endpoint is down, so that the first call does not wait for it a second time."""
        if self.chosen is None:
            self._failed.add(endpoint)

    def wants_recheck(self, time: float) -> bool:
        """Returns whether it is time to ask again about unconfirmed endpoints, or about a cluster ID that
        is expected.
        """
        if time < self._recheck_at or (self._is_confirmed and not self.expects_id):
            return False
        self._recheck_s = min(2 * self._recheck_s, RECHECK_MAX_S)
        self._recheck_at = time + self._recheck_s
        return True

    @property
    def needs_survey(self) -> bool:
        """Whether some endpoint has not yet been confirmed to belong to the chosen cluster."""
        return not self._is_confirmed

    # ---- surveys

    @property
    def is_surveying(self) -> bool:
        return self._started < math.inf

    def start_survey(self, known: Mapping[str, Report], time: float) -> list[str]:
        """Start a survey with the answers that have just arrived, and return the endpoints that have to be asked.

        For the first choice, a healthy node answers for the peers that it is connected to: it has checked their IDs.
        So a client of a healthy cluster opens no extra connections.
        """
        self._started = time
        self._reports = {endpoint: report for endpoint, report in known.items() if endpoint in self._endpoints}
        for report in known.values():
            if self.is_provisional and report.id and report.has_leader and not report.has_problems:
                self._reports |= dict.fromkeys(report.connected.intersection(self._endpoints), report)
        asked = [endpoint for endpoint in self._endpoints if endpoint not in self._reports]
        self._waiting = set(asked)
        return asked

    def answered(self, endpoint: str, report: Report | None) -> None:
        """Record an endpoint's answer to the survey. None means that it gave none."""
        self._waiting.discard(endpoint)
        if report is not None:
            self._reports[endpoint] = report

    def survey_ends(self) -> float:
        """Return when the running survey can be concluded. Infinity means that it has to wait for an answer."""
        chosen = self.chosen
        if not self._waiting:
            return self._started
        votes = self._votes()
        if chosen is None or not self.is_provisional:
            successor = self._leader_of(self._majority(votes) or ())
            is_clear = successor is not None and self._is_other(successor) and self._continues(successor)
            return self._started if is_clear and len(votes) == 1 else math.inf
        unexpected = self._waiting - self._failed - (chosen.disconnected if chosen.has_leader else frozenset())
        is_likely = self._majority(votes) is not None or (len(votes) <= 1 and not unexpected)
        return self._started + (min(SHORT_WAIT_S, self._long_wait_s) if is_likely else self._long_wait_s)

    def conclude(self, time: float, *, is_connected: bool) -> Decision:
        """Ends the survey and returns its decision. `is_connected` means that the client can reach its own cluster."""
        self._started = math.inf
        self._waiting.clear()
        votes = self._votes()
        if self.chosen is not None and self.is_provisional:
            decision = self._choose_first(self.chosen, votes)
        else:
            decision = Decision.STAY if is_connected else self._choose_again(votes)
        if self._leader_of(votes.get(self.id, ())) is not None:
            self._seen_beside |= votes.keys() - {self.id}
        majority = self._majority(votes)
        self.is_outvoted = bool(self.id) and majority is not None and self._is_other(self._reports[majority[0]])
        self._is_confirmed = len(votes.get(self.id, ())) == len(self._endpoints) or len(self._endpoints) == 1
        self.conflict, self._conflict_time = self._describe(), time
        return decision

    def abandon_survey(self) -> None:
        """Forget the running survey, because its answers will not arrive."""
        self._started = math.inf
        self._waiting.clear()
        if self.is_provisional:
            self.chosen, self.is_provisional = None, False

    def _choose_first(self, first: Report, votes: Mapping[str, Sequence[str]]) -> Decision:
        self.is_provisional = False
        winners = self._majority(votes) if len(votes) > 1 else next(iter(votes.values()), None)
        if winners is None and votes:
            self.chosen = None
            return Decision.UNDECIDED
        if winners is None or self._reports[winners[0]].id == first.id:
            return Decision.STAY
        self.chosen = self._reports[winners[0]]
        return Decision.MOVE

    def _choose_again(self, votes: Mapping[str, Sequence[str]]) -> Decision:
        others = max((endpoints for id, endpoints in votes.items() if id != self.id), key=len, default=())
        candidate = self._leader_of(others)
        if candidate is None or not self._is_other(candidate):
            return Decision.STAY
        is_alone, has_majority = len(votes) == 1, self._majority(votes) == others
        if self._continues(candidate):
            is_successor = is_alone and candidate.id not in self._seen_beside
            if is_successor or (has_majority and self._leader_of(votes.get(self.id, ())) is None):
                self.chosen = candidate
                return Decision.MOVE
        elif is_alone and has_majority and self._accounts_for_the_rest(candidate, others):
            self.chosen = candidate
            return Decision.START_AFRESH
        return Decision.STAY

    def _accounts_for_the_rest(self, candidate: Report, its_endpoints: Sequence[str]) -> bool:
        """Return whether the endpoints that did not vote can be members of the new cluster, rather than of ours."""
        rest = set(self._endpoints).difference(its_endpoints)
        return rest <= candidate.connected | candidate.disconnected or len(rest) <= len(candidate.disconnected)

    def _continues(self, report: Report) -> bool:
        """Return whether the node's cluster may be ours after a restore, or after it was given its ID."""
        chosen = self.chosen
        if chosen is None or report.id in chosen.lineage - {chosen.id}:  # An ancestor never issued our tokens.
            return False
        return not chosen.id or not chosen.lineage.isdisjoint(report.lineage)

    def _is_other(self, report: Report) -> bool:
        """Return whether the node is certainly not in the chosen cluster. One of ours may just lack the ID so far."""
        chosen = self.chosen
        return chosen is not None and report.id != chosen.id and bool(report.id)

    def _votes(self) -> dict[str, list[str]]:
        """Return the endpoints of each cluster that has answered. A cluster without an ID has the empty string."""
        votes: dict[str, list[str]] = {}
        for endpoint, report in self._reports.items():
            if not report.is_misplaced and (report.id or report.has_leader):
                votes.setdefault(report.id, []).append(endpoint)
        return votes

    def _majority(self, votes: Mapping[str, Sequence[str]]) -> Sequence[str] | None:
        return next((endpoints for endpoints in votes.values() if 2 * len(endpoints) > len(self._endpoints)), None)

    def _leader_of(self, endpoints: Sequence[str]) -> Report | None:
        """Return the report of one of these endpoints that knows a leader."""
        return next((self._reports[item] for item in endpoints if self._reports[item].has_leader), None)

    def _describe(self) -> str:
        """Return a sentence that names each cluster and its endpoints, or nothing if there is only one cluster."""
        found: dict[str, list[str]] = {}
        for endpoint in self._endpoints:
            report = self._reports.get(endpoint)
            if report is not None and report.id:
                found.setdefault(report.id, []).append(endpoint)
        places = [f"{_name(id)} at {', '.join(endpoints)}" for id, endpoints in found.items()]
        if len(found.keys() | ({self.id} if self.id else set())) < 2:
            return ""
        choice = "" if self.chosen is None else f"; this client uses only {_name(self.id)}"
        return f"the endpoints lead to {' and to '.join(places)}{choice}"


def _name(id: str) -> str:
    return f"cluster {id}" if id else "a cluster without an ID"
