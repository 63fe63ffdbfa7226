"""Which nodes of a cluster work, and what that means for its locks."""

import re
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from lockd.cli.output.text import counted, duration, shell_word

if TYPE_CHECKING:
    from lockd_client import LockdClient, LockdError, Status

_ASKED_AT_ONCE = 9
_IGNORED = ("foreign_node", "rolled_back")  # A node with one of these problems does not count towards the quorum.
EXPIRES_SOON_S = 30 * 24 * 3600
_CONNECTING = re.compile(
    r"UNAVAILABLE: failed to connect to all addresses; last error: .*: Failed to connect to remote host: ([\w ]+)"
)


@dataclass(frozen=True, slots=True)
class Asked:
    """status: None where the node did not answer; then error says why. refusal: where it does not know this caller, or
    lets it see nothing.
    """

    endpoint: str
    status: "Status | None"
    error: str = ""
    refusal: "LockdError | None" = None
    asked_at: float = 0.0
    """Unix time in the middle between question and answer."""
    unsure_s: float = 0.0
    """By how much the node may have answered earlier or later than that."""


def ask(client: "LockdClient", endpoints: tuple[str, ...]) -> tuple[Asked, ...]:
    """At once, so that nodes that are down cost their time together."""
    with ThreadPoolExecutor(_ASKED_AT_ONCE) as pool:
        return tuple(pool.map(lambda endpoint: _ask_one(client, endpoint), endpoints))


def _ask_one(client: "LockdClient", endpoint: str) -> Asked:
    from lockd_client import InvalidArgument, LockdError, PermissionDenied, Unauthenticated

    began = time.time()
    try:
        status = client.status(endpoint)
        ended = time.time()
        return Asked(endpoint, status, asked_at=(began + ended) / 2, unsure_s=(ended - began) / 2)
    except InvalidArgument:
        raise
    except (PermissionDenied, Unauthenticated) as error:
        return Asked(endpoint, None, error.last_error, error)
    except LockdError as error:
        return Asked(endpoint, None, error.last_error)


def _count(answers: tuple[Asked, ...]) -> tuple[int, int]:
    """How many nodes work, by their own answers or those of others, and how many there are. (0, 0): nobody knows."""
    known = [answer.status for answer in answers if answer.status is not None]
    up = {status.node_id for status in known}
    linked = {peer.node_id for status in known for peer in status.peers if peer.connected}
    of = up | {peer.node_id for status in known for peer in status.peers}
    ignored = {problem.node_id for status in known for problem in status.problems if problem.kind in _IGNORED}
    return len((up | linked) - ignored), len(of)


def waiting_in(known: Iterable["Status"]) -> set[int]:
    """Nodes that run, and are no members until somebody lets them in."""
    return {member.node_id for status in known for member in status.members if member.part == "waits"}


def no_majority(up: int, of: int) -> str:
    """Says so; empty where there is one, or nobody knows."""
    if not 0 < up <= of // 2:
        return ""
    needed = of // 2 + 1
    return (
        f"no quorum: {_are_up(up, of)}, but {needed} are required. No lock can be granted or released until "
        f"{needed - up} more {'is' if needed - up == 1 else 'are'} up"
    )


def why_no_leader(answers: tuple[Asked, ...]) -> str:
    up, of = _count(answers)
    if not of:
        return "no node answered: check that lockd is running, and that the addresses are right"
    return no_majority(up, of) or f"there is no leader, but {_are_up(up, of)}: they should elect one within seconds"


def health(answers: tuple[Asked, ...]) -> str:
    """Where a leader is known."""
    up, of = _count(answers)
    if why := no_majority(up, of):
        return why
    leader = next(answer.status.leader_id for answer in answers if answer.status and answer.status.leader_id)
    spare = up - (of // 2 + 1)
    if spare:
        bears = f"; the cluster tolerates {counted(spare, 'failure')}"
    else:
        bears = "; one more failure would lose the quorum" if of > 1 else ""
    return f"{_are_up(up, of)}; node {leader} is the leader{bears}"


def expiring(answers: tuple[Asked, ...], cluster: Path | None) -> list[str]:
    """Nodes whose certificates end soon, each with what replaces it. cluster: where cluster.yml is; None: not known."""
    file, found = shell_word(str(cluster)) if cluster else "FILE", []
    for status in (answer.status for answer in answers if answer.status is not None):
        left = status.certificate_expires - time.time()
        if status.certificate_expires and left < EXPIRES_SOON_S:
            ends = f"expires in {duration(left)}" if left > 0 else "has expired"
            found.append(
                f"the certificate of node {status.node_id} {ends}. Run on its host: "
                f"lockd certs node --cluster {file} --id {status.node_id} --renew"
            )
    return found


def held_back(answers: tuple[Asked, ...]) -> list[str]:
    """Which nodes keep the cluster from newer rules; nothing where none is waited for."""
    known = [answer.status for answer in answers if answer.status is not None]
    newest = max((status.machine_version for status in known), default=0)
    if newest <= max([1, *(status.version_in_force for status in known)]):
        return []
    knows = {peer.node_id: 0 for status in known for peer in status.peers}
    knows |= {peer.node_id: peer.machine_version for status in known for peer in status.peers if peer.machine_version}
    knows |= {status.node_id: status.machine_version for status in known}
    behind = [str(id) for id, version in sorted(knows.items()) if version < newest]
    if not behind:
        return []  # it takes effect within moments
    whom = f"node {behind[0]} runs" if len(behind) == 1 else f"nodes {', '.join(behind)} run"
    return [f"machine version {newest} takes effect once {whom} a newer lockd; until then, you can still downgrade"]


def _are_up(up: int, of: int) -> str:
    return f"{up} of {counted(of, 'node')} {'is' if up == 1 else 'are'} up"


def plainly(error: str) -> str:
    """What a node, or gRPC, said of a call that failed, without gRPC's own words around a refused connection."""
    return _CONNECTING.sub(lambda found: found[1].lower(), error)
