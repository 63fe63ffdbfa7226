"""Chooses the node that `lockd backup` reads from.

A node that is cut off from its cluster still answers, but with old data. So the nodes that know a leader are tried
first, and the header of each backup decides: only it says whether the node could confirm its data with the leader.
"""

import time
from collections.abc import Generator, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, as_completed, wait
from typing import NamedTuple

from lockd.raft.backup import Head, read_head
from lockd_client import LockdClient, LockdError, Status, Unavailable
from lockd_client.operating import Part, backup

ORDER_WAIT_S = 2.0
"""Endpoints are tried in the given order, but one that takes longer than this to answer moves to the end."""


class Source(NamedTuple):
    """A backup that a node has started to send. `first` is the part with the header, and `rest` follows it."""

    head: Head
    first: Part
    rest: Generator[Part]


def open_backup(client: LockdClient, timeout: float) -> Source:
    """Start a backup on a node that reaches the leader or, if there is none, on the node with the newest data.

    Raises LockdError, and BadBackup if a node sends something that this version cannot read.
    """
    errors: list[LockdError] = []
    cut_off: dict[str, int] = {}  # the applied index of each
    is_refused = False
    for endpoint, status in _statuses(client, errors):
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
    raise _most_telling(errors)


def _statuses(client: LockdClient, errors: list[LockdError]) -> Iterator[tuple[str, Status]]:
    """Ask all endpoints at once, and yield those that answer. The failures are appended to `errors`."""
    pool = ThreadPoolExecutor(len(client.endpoints), "lockd-status")
    asked = {pool.submit(client.status, endpoint): endpoint for endpoint in client.endpoints}
    pool.shutdown(wait=False)  # Closing the client ends the calls that are still running.
    for future in _in_order(list(asked)):
        try:
            yield asked[future], future.result()
        except LockdError as error:
            errors.append(error)


def _in_order(futures: list[Future[Status]]) -> Iterator[Future[Status]]:
    deadline = time.monotonic() + ORDER_WAIT_S
    slow = []
    for future in futures:
        if wait([future], max(0.0, deadline - time.monotonic())).done:
            yield future
        else:
            slow.append(future)
    yield from as_completed(slow)


def _start(client: LockdClient, endpoint: str, timeout: float) -> Source:
    parts = backup(client, endpoint, timeout)
    first = next(parts, Part(b"", 0, 0))
    return Source(read_head(first.data), first, parts)


def _most_telling(errors: list[LockdError]) -> LockdError:
    """Return the last refusal, or else one error that names every endpoint that did not answer."""
    if refusals := [error for error in errors if not isinstance(error, Unavailable)]:
        return refusals[-1]
    tried = dict.fromkeys(endpoint for error in errors for endpoint in error.endpoints)
    return Unavailable(errors[-1].last_error, reason=errors[-1].reason, endpoints=list(tried))
