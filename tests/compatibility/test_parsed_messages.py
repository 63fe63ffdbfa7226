"""Tests that nodes and services still send the phrases that released programs look for in their messages.

The phrases are literals, as they are in those programs. Do not import them from lockd, and never change them here.
Today's programs read structured fields instead, and derive those from the same phrases if a node of 0.20 sends none.
"""

import re
from contextlib import closing
from dataclasses import replace

import pytest
from msgspec import structs

from lockd.config import Auth
from lockd.workflows.serving.callers import TokenAuth
from lockd.workflows.settings import LockdSettings
from lockd_client._rpc import release_0_20
from lockd_client.proto import lockd_pb2 as pb
from tests.raft.cluster import Cluster
from tests.support.eventually import async_eventually
from tests.support.node import Refusal, running
from tests.workflows.handover import samples, stepwise
from tests.workflows.handover.engine import Service
from tests.workflows.serving.credentials import call, token
from tests.workflows.serving.service import serving

pytestmark = pytest.mark.slow


# ---- `lockd resolve` and `lockd doctor`

REPAIR = "Repair node"
"""`lockd resolve` demands --force to keep a node of which a peer says this."""
UNDECIDED = "the nodes cannot decide which state is right"
"""`lockd doctor` warns against emptying any node if one says this."""


def message_about_diverged_follower(size: int, verdict: str) -> str:
    """Damages the state of a follower, and returns what the leader reports once all nodes have compared theirs."""
    cluster = Cluster(size, boot=False)
    cluster.settings = replace(cluster.settings, checkpoint_gap_s=0.5)
    for member in cluster.members.values():
        member.boot()
    cluster.do(range(2))
    cluster.settle()
    monitor = cluster.leader.replica.monitor
    state = cluster.followers[0].replica.state
    state.put_hold(structs.replace(state.holds[1], owner="somebody else"))
    cluster.until(lambda: monitor.problems)
    cluster.run(2.0)
    (problem,) = monitor.problems
    assert problem.verdict == verdict
    assert release_0_20.verdict_of(pb.Problem(kind=problem.kind, message=problem.message)) == verdict
    return problem.message


def test_report_of_an_outvoted_peer_says_to_repair_it():
    message = message_about_diverged_follower(size=3, verdict="rejected")
    assert REPAIR in message
    assert UNDECIDED not in message


def test_report_of_a_tie_says_that_the_nodes_cannot_decide():
    message = message_about_diverged_follower(size=2, verdict="undecided")
    assert UNDECIDED in message
    assert REPAIR not in message


# ---- the Python client


async def refusal_of(request) -> Refusal:
    with pytest.raises(Refusal) as raised:
        await request
    return raised.value


def detail_of(refusal: Refusal) -> pb.ErrorDetail:
    """Returns the detail that the node has sent, after checking that the message of a node of 0.20 gives the same."""
    trailer = refusal.trailers["lockd-detail-bin"]
    assert isinstance(trailer, bytes)
    sent = pb.ErrorDetail.FromString(trailer)
    derived = release_0_20.detail_of(refusal.reason, refusal.message)
    derived.limit = sent.limit if sent.field else derived.limit  # Nothing reads the limit of a range.
    assert derived == sent
    return sent


async def exceed_streams() -> Refusal:
    operation = pb.Operation(id=1, is_locked=pb.IsLockedRequest(name="a"))
    async with running(streams_max=1) as node, node.stream(operation) as stream:
        await stream.result()
        return await refusal_of(node.stream().read())


async def exceed_watchers() -> Refusal:
    async with running(watchers_max=1) as node, node.watch() as watch:
        await watch.read()
        return await refusal_of(node.watch().read())


async def exceed_waits() -> Refusal:
    async with running(waits_per_caller_max=1) as node:
        await node.lock("a")
        async with node.stream(pb.Operation(id=1, lock=pb.LockRequest(name="a", wait_ms=-1))):
            await node.waiters("a", 1)
            return await refusal_of(node.lock("a", wait_ms=-1))


async def exceed_calls() -> Refusal:
    operation = pb.Operation(id=1, timeout_ms=60_000, lock=pb.LockRequest(name="a"))
    async with running(leads=False, calls_per_caller_max=1) as node, node.stream(operation):
        await async_eventually(lambda: node.admission.caller_limits.in_flight)
        return await refusal_of(node.lock("b"))


@pytest.mark.parametrize(
    ("exceed", "prefix"),
    [
        (exceed_streams, "streams_max:"),
        (exceed_watchers, "watchers_max:"),
        (exceed_waits, "waits_per_caller_max:"),
        (exceed_calls, "calls_per_caller_max:"),
    ],
)
async def test_refusal_at_a_limit_of_one_node_begins_with_its_name(exceed, prefix):
    """Clients try another node after these four. A new limit of this kind must refuse with NODE_FULL instead."""
    refusal = await exceed()
    assert refusal.reason == "LIMIT_REACHED"
    assert refusal.message.startswith(prefix)
    assert f"{detail_of(refusal).limit}:" == prefix


async def test_refusal_of_a_long_wait_names_its_field():
    """A scheduled job then waits in shorter steps."""
    async with running(wait_max_ms=60_000) as node:
        refusal = await refusal_of(node.lock("a", wait_ms=60_001))
    assert refusal.code.name == "INVALID_ARGUMENT"
    assert "wait_ms" in refusal.message
    assert detail_of(refusal) == pb.ErrorDetail(limit="wait_max_ms", field="wait_ms", given=60_001, most=60_000)


@pytest.mark.parametrize("ttl_ms", [4999, 60_001])
async def test_refusal_of_a_ttl_gives_the_allowed_range(ttl_ms):
    """A scheduled job then moves its default TTL into that range."""
    async with running(ttl_min_ms=5000, ttl_max_ms=60_000) as node:
        refusal = await refusal_of(node.lock("a", ttl_ms=ttl_ms))
    assert refusal.code.name == "INVALID_ARGUMENT"
    assert re.findall(r"ttl_ms is \d+\D.*?(\d+) (?:to|and) (\d+)", refusal.message) == [("5000", "60000")]
    assert "wait_ms" not in refusal.message
    detail = detail_of(refusal)
    assert (detail.field, detail.given, detail.least, detail.most) == ("ttl_ms", ttl_ms, 5000, 60_000)


# ---- the clients of the handover service


async def test_refused_submission_mentions_prefixes_only_if_other_databases_may_be_accepted(tmp_path):
    """`lockd handover bulk` goes on to its next line after such a refusal, and stops if the role is the cause."""
    request = {"srcUri": samples.sqlite(tmp_path / f"{samples.CORE}.db").uri, "contact": "a@b.c", "comment": "new"}
    async with running(auth=Auth(tokens=(token("ann", "lock", "elsewhere/"), token("eve", "read")))) as node:
        callers = TokenAuth(LockdSettings(endpoints=(f"127.0.0.1:{node.port}",)))
        async with serving(tmp_path, callers=callers) as service:
            wrong_database = await call(service, "POST", "/v1/handovers", "ann", json=request)
            wrong_role = await call(service, "POST", "/v1/handovers", "eve", json=request)
    assert wrong_database.status_code == wrong_role.status_code == 403
    assert "prefixes" in wrong_database.text
    assert "prefixes" not in wrong_role.text


def summary_of(message: str) -> str:
    """Returns the state that `HandoverClient.handover_summary_email()` reads from a handover's latest message."""
    if "failed" in message or "problems" in message:
        return "failed"
    return "success" if "successful" in message else "in progress"


@pytest.fixture
def progress_messages(tmp_path, lockd_client):
    """Leaves a handover in each state in the job database, and returns the earlier messages of the successful one."""
    service = Service(tmp_path, lockd_client)
    with closing(service.jobs.database):
        for name in ("good", "bad", "cancelled", "queued"):
            service.submit(samples.sqlite(tmp_path / "build" / f"{name}_genome_core_100_1.db"), name)
        stepwise.work(service, "good")
        stepwise.work(service, "bad", "copy", stepwise.fail)
        service.jobs.cancel("handover", "cancelled")
        assert service.workers.stop()
        return service.messages("good")[:-1]


async def test_latest_message_of_a_handover_tells_its_state(tmp_path, progress_messages):
    async with serving(tmp_path) as service:
        listed = (await service.http.get("/handovers")).json()
    summaries = {each["handover_token"]: summary_of(each["current_message"]) for each in listed}
    assert summaries == {"good": "success", "bad": "failed", "cancelled": "failed", "queued": "in progress"}
    assert {summary_of(message) for message in progress_messages} == {"in progress"}
