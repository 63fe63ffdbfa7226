"""Tests that `lockd doctor` finds each kind of problem in the nodes' replies, and none in a healthy cluster."""

import json
import ssl
from dataclasses import replace
from pathlib import Path

import pytest

from lockd.diagnosis import findings
from lockd.diagnosis.health import StatusResult
from lockd_client import Member, Status
from lockd_client._grpc import calls
from lockd_client._grpc.calls import Cause
from lockd_client._grpc.tls import Pem
from lockd_client._rpc.channel_pool import failure_of
from tests.cli.command import run
from tests.cli.statuses import GIB, PLACES, WELL, status
from tests.client.fake_node import FakeNode
from tests.support.cluster import running
from tests.support.eventually import eventually


def found(*changed: Status) -> list[str]:
    """Returns the findings for a healthy cluster in which the given statuses replace those of the same nodes."""
    known = {each.node_id: each for each in (*WELL, *changed)}
    answers = tuple(StatusResult(PLACES.get(id, ""), each, queried_at=1000.0) for id, each in known.items())
    checks = list(findings.diagnose(answers))
    assert all(each.do for each in checks)
    return [f"{each.about}: {each.what}" for each in checks]


def test_doctor_finds_no_problems_in_a_healthy_cluster():
    assert found() == []


@pytest.mark.parametrize(
    ("cause", "command"),
    [
        (Cause.EXPIRED, "lockd certs node"),
        (Cause.CLOSED, "lockd certs client"),
    ],
)
def test_doctor_advises_renewal_for_an_expired_certificate(cause: Cause, command: str):
    pem = Pem(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), b"ca", b"cert", b"key")
    failure = failure_of("db1:2080", calls.Status("UNAVAILABLE", sent=False, cause=cause), pem)
    assert failure.cause is not None
    (finding,) = findings.diagnose((StatusResult("db1:2080", None, "no answer", cause=failure.cause.name),))
    first_advice = finding.do.partition("--cacert")[0]
    assert command in first_advice


def test_doctor_advises_replacing_a_certificate_that_is_too_weak():
    refusal = calls.Status("UNAVAILABLE", "EE_KEY_TOO_SMALL", sent=False, cause=Cause.UNTRUSTED)
    failure = failure_of("db1:2080", refusal, None)
    assert failure.cause is not None
    (finding,) = findings.diagnose((StatusResult("db1:2080", None, failure.details, cause=failure.cause.name),))
    assert "has a key that is too weak" in finding.what
    assert finding.do.startswith("Replace that certificate")


def test_doctor_has_advice_of_its_own_for_every_cause_that_says_more_than_silence():
    general = {Cause.UNREACHABLE, Cause.SILENT, Cause.FAULT}
    assert set(findings.CONNECTION_ADVICE) == {findings.NO_CONTACT, *(each.name for each in set(Cause) - general)}


def test_doctor_reports_nodes_waiting_to_be_added():
    members = tuple(
        Member(node_id=id, part="votes" if id == 1 else "waits", address="", connected=True) for id in PLACES
    )
    new = [replace(status(id), role="joining", leader_id=0) for id in (2, 3)]
    assert found(replace(WELL[0], members=members, members_complaint="any words", extra_node_id=2), *new) == [
        "nodes: nodes 2, 3 are waiting to be added to the cluster"
    ]


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"role": "joining"}, "nodes: node 2 has not joined the cluster yet"),
        ({"version": "1.1"}, "versions: the nodes run different versions of lockd: 1.0 on node 3, 1.1 on node 2"),
        ({"unix_time": 1034.0}, "clocks: the clock of node 2 is 34s ahead of that of node 1"),
        ({"disk_free": GIB // 2}, "disks: node 2 has 512 MiB of 100 GiB free for its data"),
        ({"write_time": 0.2}, "disks: node 2 has a slow disk: a write takes 0.2s"),
        ({"write_time_max": 4.0}, "stalls: node 2 recently stalled for 4.0s during a write"),
        ({"recently_refused": {"waiters_per_name_max": 3, "NO_LEADER": 7}}, "limits: node 2 refused 3 calls"),
        ({"state_bytes": 90}, "limits: node 2 uses 90 bytes of 100 bytes"),
        ({"peers": WELL[1].peers[:1]}, "files: node 1 has the members 1, 2, 3 and node 2 has the members 1, 2"),
        (
            {"peers": (WELL[1].peers[0], replace(WELL[1].peers[1], address="old:2080"))},
            "files: node 3 is at db3:2080 according to node 1 and at old:2080 according to node 2",
        ),
        (
            {"members_complaint": "cluster.yml names node 4, which is no member"},
            "files: node 2: cluster.yml names node 4, which is no member",
        ),
        (
            {"peers": (replace(WELL[1].peers[0], connected=False), WELL[1].peers[1])},
            "links: node 2 cannot reach node 1",
        ),
    ],
)  # fmt: skip
def test_doctor_reports_each_kind_of_node_problem(changes: dict[str, object], said: str):
    first, *_ = found(replace(WELL[1], **changes))  # type: ignore[arg-type]  # fields of Status
    assert first.startswith(said)


def test_doctor_reports_no_problem_for_a_healthy_cluster_with_a_learner():
    parts = {1: "votes", 2: "votes", 3: "votes", 4: "learns", 5: "waits"}
    members = tuple(Member(node_id=id, part=part, address=f"db{id}:2080", connected=True) for id, part in parts.items())
    voters = [replace(each, members=members) for each in WELL]
    stands_by = replace(WELL[1], node_id=4, peers=(WELL[1].peers[0], *WELL[0].peers), members=members)
    assert found(*voters, stands_by) == []


def test_slow_response_is_not_reported_as_clock_skew():
    answers = [StatusResult(place, status(id), queried_at=1000.0) for id, place in PLACES.items()]
    for uncertainty_s, are_apart in ((0.1, True), (2.0, False)):
        late = replace(answers[1], queried_at=1003.0, uncertainty_s=uncertainty_s)
        assert bool([*findings.clocks((answers[0], late, answers[2]))]) == are_apart


def test_doctor_does_not_warn_about_a_small_half_empty_disk():
    assert found(replace(WELL[1], disk_free=GIB // 2, disk_size=GIB)) == []
    assert found(replace(WELL[1], disk_free=0, disk_size=0)) == []


def test_doctor_reports_an_unreachable_cluster(node: FakeNode):
    result = run(None, "doctor", "--json")
    assert result.exit_code == 1
    (only,) = json.loads(result.stdout)["findings"]
    assert only["about"] == "nodes"
    assert "connection refused" in only["what"]


@pytest.mark.slow
def test_doctor_mentions_only_the_freezes_that_came_back_with_a_restore(tmp_path: Path):
    backup = str(tmp_path / "lockd.backup")
    with running(tmp_path, size=1) as cluster:
        node = cluster.nodes[1]
        for prefix in ("first/", "second/"):
            assert run(node.endpoint, "freeze", prefix, "--reason", "migration", "--owner", "ada").exit_code == 0
            assert run(node.endpoint, "backup", backup).exit_code == 0
            cluster.kill(1)
            cluster.empty_data_directory(1)
            where = ("--cluster", str(cluster.file), "--id", "1", "--data-dir", str(node.data))
            assert run(None, "restore", backup, *where, "--grace", "0").exit_code == 0
            cluster.start()
            cluster.wait_until_healthy()
        assert run(node.endpoint, "thaw", "first/").exit_code == 0
        assert run(node.endpoint, "freeze", "third/", "--reason", "migration").exit_code == 0
        said = run(node.endpoint, "doctor").stdout
    assert "The freeze of second/ (ada: migration) came back with the backup that was restored." in said
    assert "lockd thaw second/" in said
    assert said.count("The freeze of") == 1


@pytest.mark.slow
def test_doctor_finds_a_stopped_node_in_a_real_cluster_and_leaves_no_files(tmp_path: Path):
    with running(tmp_path) as cluster:
        where = ("--cluster", str(cluster.file))
        before = {path for path in tmp_path.rglob("*") if "store" not in path.parts}
        result = run(None, "doctor", *where, "--json")
        said = json.loads(result.stdout)
        slow = [each for each in said["findings"] if each["about"] not in ("disks", "stalls")]  # a busy machine
        assert slow == []
        cluster.stop(3)
        result = run(cluster.nodes[1].endpoint, "doctor")
        assert result.exit_code == 1
        assert f"a node does not answer: {cluster.nodes[3].endpoint}: connection refused" in result.stdout
        assert {path for path in tmp_path.rglob("*") if "store" not in path.parts} == before

        def advice() -> str:
            return " ".join(run(cluster.nodes[1].endpoint, "doctor").stdout.split())

        eventually(lambda: findings.IF_HOST_IS_LOST in advice())
        cluster.stop(2)
        eventually(lambda: findings.IF_QUORUM_IS_LOST in advice())
