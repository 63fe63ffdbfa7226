"""Chooses the node that `lockd backup` reads from.

A node that is cut off from its cluster still answers, but with old data. So the nodes that know a leader are tried
first, and the header of each backup decides: only it says whether the node could confirm its data with the leader.
"""

from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed, wait
from itertools import chain
from typing import NamedTuple

from lockd.backup.format import BackupHeader, read_header
from lockd.cli.output.terminal import print_stderr
from lockd.diagnosis.health import StatusResult, endpoints_by_cluster, several_clusters
from lockd.escape import escaped
from lockd_client import ClusterMismatch, LockdClient, LockdError, Status, Unavailable
from lockd_client._operator import BackupChunk, backup

PROMPT_S = 2.0
"""Endpoints are tried in the given order, but one that takes longer than this to answer moves to the end."""


class Source(NamedTuple):
    """A backup that a node has started to send. `first` is the part with the header, and `rest` follows it."""

    head: BackupHeader
    first: BackupChunk
    rest: Generator[BackupChunk]


def open_backup(client: LockdClient, timeout: float) -> Source:
    """Starts a backup on a node that reaches the leader or, if there is none, on the node with the newest data.

    It raises `LockdError` if no node can provide one, and `BadBackup` if a node sends data that this version cannot
    read.
    """
    errors: list[LockdError] = []
    cut_off: dict[str, int] = {}  # Maps each node that cannot reach a leader to its applied index.
    is_refused = False
    for endpoint, status in _of_one_cluster(_statuses(client, errors), len(client.endpoints)):
        if not status.leader_id:
            cut_off[endpoint] = status.applied_index
            continue
        try:
            source = _start(client, endpoint, timeout)
        except LockdError as error:
            errors.append(error)
            is_refused |= not isinstance(error, Unavailable)
            continue
        if source.head.is_complete:
            return source
        source.rest.close()
        cut_off[endpoint] = source.head.index
    if not is_refused:  # A healthy node's refusal is reported rather than hidden behind an incomplete backup.
        for endpoint in sorted(cut_off, key=cut_off.__getitem__, reverse=True):
            try:
                return _start(client, endpoint, timeout)
            except LockdError as error:
                errors.append(error)
    raise _most_relevant_error(errors)


def _statuses(client: LockdClient, errors: list[LockdError]) -> Iterator[list[StatusResult]]:
    """Queries all endpoints in parallel. Yields the prompt replies together, and then each late one by itself.

    Failures are appended to `errors`.
    """
    pool = ThreadPoolExecutor(len(client.endpoints), "lockd-status")
    pending = {pool.submit(client.status, endpoint): endpoint for endpoint in client.endpoints}
    pool.shutdown(wait=False)  # Closing the client ends the calls that are still running.
    prompt, late = wait(pending, PROMPT_S)
    for futures in chain([[each for each in pending if each in prompt]], ([each] for each in as_completed(late))):
        answers = []
        for future in futures:
            try:
                answers.append(StatusResult(pending[future], future.result()))
            except LockdError as error:
                errors.append(error)
        yield answers


def _of_one_cluster(batches: Iterable[list[StatusResult]], endpoints: int) -> Iterator[tuple[str, Status]]:
    """Yields each endpoint with its status, but skips nodes of another cluster, whose backup would replace ours.

    It raises `ClusterMismatch` if several clusters answer and none of them has most of the endpoints.
    """
    seen: list[StatusResult] = []
    for batch in batches:
        seen += batch
        clusters = endpoints_by_cluster(seen)
        ours = next(iter(clusters), "")
        if batch and (several := several_clusters(seen)):
            if 2 * len(clusters[ours]) <= endpoints:
                raise ClusterMismatch(several)
            print_stderr(f"lockd: warning: {several}; the backup is of cluster {escaped(ours)}")
        for answer in batch:
            if answer.status is not None and answer.status.cluster_id in ("", ours):
                yield answer.endpoint, answer.status


def _start(client: LockdClient, endpoint: str, timeout: float) -> Source:
    parts = backup(client, endpoint, timeout)
    first = next(parts, BackupChunk(b"", 0, 0))
    return Source(read_header(first.data), first, parts)


def _most_relevant_error(errors: list[LockdError]) -> LockdError:
    """Returns the last refusal, or else one error that names every endpoint that did not answer."""
    if refusals := [error for error in errors if not isinstance(error, Unavailable)]:
        return refusals[-1]
    tried = dict.fromkeys(endpoint for error in errors for endpoint in error.endpoints)
    return Unavailable(errors[-1].last_error, reason=errors[-1].reason, endpoints=list(tried))
