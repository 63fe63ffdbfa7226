"""Queries the status of a cluster's nodes."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from lockd.diagnosis.health import StatusResult

if TYPE_CHECKING:
    from lockd_client import LockdClient

_PARALLEL_QUERIES = 9


def query_nodes(client: LockdClient, endpoints: tuple[str, ...]) -> tuple[StatusResult, ...]:
    """Queries all endpoints for their status in parallel, so that the timeouts of unreachable nodes overlap."""
    with ThreadPoolExecutor(_PARALLEL_QUERIES) as pool:
        return tuple(pool.map(lambda endpoint: _query_node(client, endpoint), endpoints))


def query_cluster(client: LockdClient) -> tuple[StatusResult, ...]:
    """Queries the client's endpoints, and then their other peers. Raises LockdError if a node rejects the caller."""
    answers = query_nodes(client, client.endpoints)
    reported = {answer.status.node_id for answer in answers if answer.status}
    others = {
        peer.address: None
        for answer in answers
        if answer.status
        for peer in answer.status.peers
        if peer.node_id not in reported and peer.address not in client.endpoints
    }
    answers += query_nodes(client, tuple(others))
    if refusal := next((answer.refusal for answer in answers if answer.refusal), None):
        raise refusal
    return answers


def _query_node(client: LockdClient, endpoint: str) -> StatusResult:
    from lockd_client import InvalidArgument, LockdError, PermissionDenied, Unauthenticated
    from lockd_client._rpc.retry import cause_of

    began = time.time()
    try:
        status = client.status(endpoint)
        ended = time.time()
        return StatusResult(endpoint, status, queried_at=(began + ended) / 2, uncertainty_s=(ended - began) / 2)
    except InvalidArgument:
        raise
    except (PermissionDenied, Unauthenticated) as error:
        return StatusResult(endpoint, None, error.last_error, error)
    except LockdError as error:
        cause = cause_of(error)
        return StatusResult(endpoint, None, error.last_error, cause=cause.name if cause else "")
