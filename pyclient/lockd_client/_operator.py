"""Implements the calls that only lockd's commands need, and that are therefore not in the public client."""

import math
from collections.abc import Generator
from dataclasses import replace
from typing import Any, NamedTuple

from google.protobuf.message import Message

from lockd_client._rpc import methods, registry, runs
from lockd_client._rpc.calls import Call
from lockd_client._rpc.channel_pool import RpcError
from lockd_client._rpc.methods import Method
from lockd_client._rpc.retry import AttemptLog, Failure, Repeat
from lockd_client._rpc.runs import ListedJob as ListedJob
from lockd_client._rpc.runs import RunCounts as RunCounts
from lockd_client._sync.responses import read
from lockd_client.client import LockdClient
from lockd_client.errors import CallFailed
from lockd_client.runs import PeriodicJob, RunRecord
from lockd_client.values import Holder


class BackupChunk(NamedTuple):
    """One chunk of a backup stream, with the number of records received so far and in total."""

    data: bytes
    records: int
    records_all: int


def backup(client: LockdClient, endpoint: str = "", timeout: float | None = None) -> Generator[BackupChunk]:
    """Streams a backup from `endpoint`, or else from the first of the client's endpoints that starts to send one.

    `timeout` is how many seconds a node may take for each chunk. Raises LockdError, also if the stream is interrupted.
    """
    transport, attempt_log = client._transport, AttemptLog(Repeat.READ)
    for target in [endpoint] if endpoint else client.endpoints:
        has_begun = False
        with transport.open_stream(target, methods.BACKUP, methods.BACKUP.request()) as rpc:
            try:
                while (response := read(rpc, math.inf if timeout is None else timeout)) is not None:
                    has_begun = True
                    yield BackupChunk(response.data, response.records, response.records_all)
                return
            except TimeoutError:
                failure = Failure(endpoint=target, code="DEADLINE_EXCEEDED", details=f"no answer within {timeout:g} s")
            except RpcError as error:
                failure = transport.classify(rpc, error.failure)
        if has_begun:
            raise CallFailed(f"the backup was interrupted: {failure}", reason=failure.reason, endpoints=[target])
        raised = attempt_log.failed(failure)
        if raised is not None:
            raise raised
    raise attempt_log.exhausted()


def transfer(client: LockdClient, leader: str, to: int) -> int:
    """Asks the leader to transfer leadership, without retries, and returns the id of the new leader.

    `leader` is the current leader's address. `to` is a node id, or 0 for any node that is up to date.
    """
    return _ask(client, leader, methods.TRANSFER, to_node=to).leader_id


def resolve(client: LockdClient, endpoint: str, keep: int) -> bool | None:
    """Tells one node that the state of the node `keep` is the right one, and returns whether it has that state.

    The result is None if the two nodes have not compared their states.
    """
    answer = _ask(client, endpoint, methods.RESOLVE, keep_node=keep)
    return answer.kept if answer.kept or answer.rejected else None


def shorten_grace(client: LockdClient, endpoint: str, remaining: float) -> float:
    """Asks the restored node to end its grace period within `remaining` seconds, and returns the seconds left."""
    return _ask(client, endpoint, methods.SHORTEN_GRACE, remaining_ms=round(remaining * 1000)).remaining_ms / 1000


def _ask[AnswerT: Message](client: LockdClient, endpoint: str, method: Method[Any, AnswerT], **fields: int) -> AnswerT:
    return client._transport.ask(Call(method, method.request(**fields), endpoint=endpoint))


def hold(client: LockdClient, name: str, token: int) -> Holder | None:
    """Returns the holder of a lock that has this fencing token, however many others the lock has."""
    lock = client.get(name)  # Unlike a lookup by token, this also shows a tree above the caller's prefixes.
    found = [each for each in lock.holders if each.token == token]
    if not found and token > 0 and len(lock.holders) < lock.holders_count:
        wants = client._transport.ask(registry.hold(token))
        found = [each for each in wants if name == each.name or (each.tree and name.startswith(each.tree))]
    return replace(found[0], name=name) if found else None


def forget_runs(client: LockdClient, prefix: str) -> tuple[int, int]:
    """Removes the run records under a prefix, and returns how many were removed and how many were kept."""
    return client._transport.run(runs.forget_prefix(prefix))


def current_run(client: LockdClient, name: str) -> RunRecord | None:
    """Returns the run that `cancel_run()` would cancel without a key."""
    return client._transport.run(runs.current_run(name))


def listed_jobs(client: LockdClient, prefix: str, since: float) -> list[ListedJob]:
    """Returns the jobs under a prefix. Unless `since` is 0, each has the counts of its runs in that many seconds."""
    return client._transport.run(runs.listed_jobs(prefix, since))


def job(client: LockdClient, name: str) -> PeriodicJob | None:
    """Returns the scheduled job with this name, if there is one."""
    return next(iter(client._transport.run(runs.jobs_named([name]))), None)
