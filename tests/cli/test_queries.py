"""Tests `lockd list`, `info`, `wait` and `status` against a fake node."""

import json

import grpc
import pytest

import lockd_client
from lockd.cli.commands import status as status_module
from lockd.cli.output import terminal
from lockd.diagnosis.health import StatusResult
from lockd_client._rpc.status import status_of
from lockd_client.proto import lockapi_pb2, lockd_pb2
from tests.cli.command import NOWHERE, Process, run
from tests.client.fake_node import Fail, FakeNode
from tests.support.eventually import eventually


def waiter(name: str, place: int, owner: str, **more: object) -> lockd_pb2.Waiter:
    return lockd_pb2.Waiter(name=name, position=place, owner=owner, since_ms=992_000, **more)  # type: ignore[arg-type]


# ---- list


def test_empty_list_prints_a_note_on_stderr(node: FakeNode) -> None:
    assert (run(node, "list").stdout, run(node, "list").stderr) == ("", "no locks are held\n")
    assert run(node, "list", "jobs/").stderr == "no matching locks are held\n"
    assert run(node, "list", "-o", "json").stdout == '{"holders": []}\n'


@pytest.mark.slow
def test_list_command_filters_locks_by_prefix_and_owner(node: FakeNode) -> None:
    for name, owner in (("a/1", "ann"), ("a/2", "bob"), ("b/1", "ann")):
        run(node, "lock", name, "--owner", owner)
    assert [line.split()[0] for line in run(node, "list", "a/", "--owner", "ann").stdout.splitlines()] == [
        "NAME",
        "a/1",
    ]
    run(node, "list", "--mode", "shared")
    assert node.calls(lockd_pb2.ListRequest)[-1].mode == lockd_pb2.ONLY_SHARED


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("owner", "found"),
    [
        ("ann", ["a", "b", "c"]),
        ("ann@web1", ["b", "c"]),
        ("ann@web1:812", ["b"]),
        ("@web1", ["b", "c", "d"]),
        ("an", []),
        ("ann@web", []),
        ("web1", []),
    ],
)
def test_list_command_filters_lock_owners_by_user_or_by_host(node: FakeNode, owner: str, found: list[str]) -> None:
    for name, holder in (
        ("a", "ann"),
        ("b", "ann@web1:812"),
        ("c", "ann@web1"),
        ("d", "anna@web1:9"),
        ("e", "root@web11"),
    ):
        node.holds[name] = lockd_pb2.Holder(name=name, token=1, owner=holder)
    held = json.loads(run(node, "list", "--owner", owner, "-o", "json").stdout)["holders"]
    assert [each["name"] for each in held] == found


@pytest.mark.slow
def test_list_omits_empty_columns(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    assert run(node, "list").stdout.splitlines()[0].split() == ["NAME", "TOKEN", "OWNER", "AGE", "REMAINING"]
    run(node, "lock", "東京", "--shared", "--owner", "bob", "--reason", "x")
    assert run(node, "list").stdout.splitlines() == [
        "NAME  MODE       TOKEN  OWNER  AGE  REMAINING  REASON",
        "a     exclusive  1      ann    0s   no TTL",
        "東京  shared     2      bob    0s   no TTL     x",
    ]


@pytest.mark.slow
def test_list_with_waiters_shows_the_queue(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    with Process(node, "lock", "a", "--wait", "60", "--owner", "bob"):
        eventually(lambda: node.state.waiters)
        listed = run(node, "list", "--waiters").stdout.splitlines()
        content = json.loads(run(node, "list", "--waiters", "-o", "json").stdout)
    assert [line.split() for line in listed] == [
        ["NAME", "POSITION", "TOKEN", "OWNER", "AGE", "REMAINING"],
        ["a", "holder", "1", "ann", "0s", "no", "TTL"],
        ["a", "1", "bob", "0s"],
    ]
    assert [each["owner"] for each in content["holders"] + content["waiters"]] == ["ann", "bob"]


def test_list_command_shows_locks_acquired_through_the_go_lockd_api(node: FakeNode) -> None:
    with lockd_client.LockdClient(port=node.port) as client:
        assert client.Lock("by-name")
    assert "by-name" in run(node, "list").stdout
    assert node.calls(lockapi_pb2.LockName)


@pytest.mark.slow
def test_control_characters_from_callers_are_escaped(node: FakeNode) -> None:
    node.holds["x\u202ey"] = lockd_pb2.Holder(name="x\u202ey", token=5, owner="\x1b[2Jann\n", reason="\\")
    outputs = [
        run(node, *arguments).output
        for arguments in (
            ("list",),
            ("info", "x\u202ey"),
            ("lock", "x\u202ey"),
            ("unlock", "x\u202ey"),
            ("wait", "x\u202ey", "--timeout", "0"),
            ("list", "-o", "json"),
            ("info", "x\u202ey", "-o", "json"),
        )
    ]
    for output in outputs:
        assert "[2Jann\\n" in output
        assert "x\\u202ey" in output
        assert "\x1b" not in output
        assert "\u202e" not in output
    assert "lockd break $'x\\u202ey' --token 5" in run(node, "unlock", "x\u202ey").stderr


# ---- info


def test_info_shows_holders_waiters_and_the_lock_delay(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    holder = lockd_pb2.Holder(name="a", token=5, owner="ann", acquired_ms=808_000, ttl_ms=60_000, session_id=9)
    holder.lease_remaining_ms, holder.count, holder.names, holder.metadata["job"] = 12_000, 2, 3, "17"
    answer = lockd_pb2.GetResponse(
        holders=[holder],
        waiters=[waiter("a", 0, "bob", until_ms=1_030_000), waiter("a", 1, "eve", mode=lockd_pb2.SHARED, reason="me")],
        holders_count=1,
        waiters_count=2,
        delayed_until_ms=1_001_500,
        clock_ms=1_000_000,
    )
    monkeypatch.setattr(node, "_get", lambda _: answer)
    shown = run(node, "info", "a")
    assert (shown.exit_code, shown.stderr) == (0, "")
    assert shown.stdout.splitlines() == [
        "a: held, 2 waiters, lock delay for another 1.5s",
        "",
        "Holders",
        "  TOKEN  OWNER  AGE    REMAINING  SESSION  COUNT  LOCKS  METADATA",
        "  5      ann    3m12s  12s        9        2      3      job=17",
        "",
        "Waiters",
        "  POSITION  MODE       OWNER  AGE   TIMEOUT IN  REASON",
        "  1         exclusive  bob    8.0s  30s",
        "  2         shared     eve    8.0s              me",
    ]
    content = json.loads(run(node, "info", "a", "-o", "json").stdout)
    assert (content["is_free"], content["delay_remaining"], content["holders"][0]["metadata"]) == (
        False,
        1.5,
        {"job": "17"},
    )
    refused = run(node, "wait", "a", "--timeout", "0").stderr.splitlines()
    assert refused[1].startswith("a is held by ann for 3m12s: ")
    assert refused[1].endswith(": token 5, expires in 12s unless its session is kept alive, one of 3 locks")
    assert refused[2:] == [
        "a is blocked by a lock delay for another 1.5s",
        "a has 2 waiters",
    ]


def test_cli_shortens_a_long_list_of_shared_lock_holders_with_a_count(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    holders = [lockd_pb2.Holder(name="a", token=n, owner=f"r{n}", mode=lockd_pb2.SHARED) for n in range(1, 9)]
    answer = lockd_pb2.GetResponse(holders=holders, holders_count=8)
    monkeypatch.setattr(node, "_get", lambda _: answer)
    assert run(node, "info", "a").stdout.startswith("a: held shared by 8, no waiters\n")
    said = run(node, "wait", "a", "--timeout", "0").stderr.splitlines()
    assert said[1].startswith("a is held shared by r1 for ")
    assert said[-1] == "a is held by 3 more: lockd info a"


def test_info_reports_a_free_lock_on_stderr(node: FakeNode) -> None:
    free = run(node, "info", "a")
    assert (free.exit_code, free.stdout, free.stderr) == (0, "", "a: free, no waiters\n")


# ---- wait


def test_wait_returns_at_once_for_a_free_lock(node: FakeNode) -> None:
    assert run(node, "wait", "a").exit_code == 0
    assert json.loads(run(node, "wait", "a", "-o", "json").stdout)["is_free"] is True
    assert not node.calls(lockd_pb2.WatchRequest)


@pytest.mark.slow
def test_wait_ends_when_the_lock_is_free(node: FakeNode) -> None:
    run(node, "lock", "a")
    with Process(node, "wait", "a") as process:
        eventually(lambda: node.calls(lockd_pb2.WatchRequest))
        node.lose(1)
        released = lockd_pb2.Event(revision=1, kind=lockd_pb2.EVENT_RELEASED, wants=[lockd_pb2.Want(name="a")])
        node.state.events.append(released)
        assert process.end() == (0, "", "")


@pytest.mark.slow
def test_wait_command_rechecks_the_lock_only_after_events_that_could_free_it(node: FakeNode) -> None:
    run(node, "lock", "a")
    with Process(node, "wait", "a") as process:
        eventually(lambda: node.calls(lockd_pb2.WatchRequest))
        asked = len(node.calls(lockd_pb2.GetRequest))
        for revision, (name, kind) in enumerate(
            [("a/b", lockd_pb2.EVENT_RELEASED), ("a", lockd_pb2.EVENT_WAITING), ("a", lockd_pb2.EVENT_LEFT)], 1
        ):
            node.state.events.append(lockd_pb2.Event(revision=revision, kind=kind, wants=[lockd_pb2.Want(name=name)]))
        eventually(lambda: len(node.calls(lockd_pb2.GetRequest)) == asked + 1)
        process.interrupt()
        assert process.end()[0] == 130
    assert len(node.calls(lockd_pb2.GetRequest)) == asked + 1


@pytest.mark.slow
def test_wait_command_notices_a_free_lock_even_if_the_event_was_lost_to_compaction(node: FakeNode) -> None:
    run(node, "lock", "a")
    with Process(node, "wait", "a") as process:
        eventually(lambda: node.calls(lockd_pb2.WatchRequest))
        node.lose(1)
        node.after.append(Fail(grpc.StatusCode.OUT_OF_RANGE, "COMPACTED"))
        assert process.end() == (0, "", "")


def test_wait_exits_1_after_its_timeout(node: FakeNode) -> None:
    run(node, "lock", "a", "--owner", "ann")
    late = run(node, "wait", "a", "--timeout", "0.2", "-o", "json")
    assert (late.exit_code, json.loads(late.stdout)["is_free"]) == (1, False)
    assert late.stderr.splitlines()[0] == "lockd: a is not free"
    assert "a is held by ann" in late.stderr


# ---- status


def test_status_shows_a_row_for_each_node(node: FakeNode) -> None:
    with FakeNode(2) as second:
        node.cluster_id = second.cluster_id = ""
        node.peers = [
            lockd_pb2.Peer(node_id=2, address=second.endpoint, connected=True, match_index=17),
            lockd_pb2.Peer(node_id=3, address=NOWHERE, connected=False),
        ]
        options = [part for each in (node.endpoint, second.endpoint, NOWHERE) for part in ("--endpoint", each)]
        result = run(None, "status", *options)
    rows = [line.split() for line in result.stdout.splitlines()]
    assert (
        " ".join(rows[0]) == "NODE ADDRESS ROLE LEADER TERM APPLIED CLOCK LOCKS WAITERS SESSIONS LINK MACHINE VERSION"
    )
    assert [rows[1].pop(), rows[2].pop()] == ["0.1.0", "0.1.0"]
    assert [rows[1].pop(), rows[2].pop()] == ["14", "14"]
    assert rows[1] == ["1", node.endpoint, "leader", "1", "3", "17", "16m40s", "0", "0", "0", "down", "to", "3"]
    assert rows[2] == ["2", second.endpoint, "follower", "1", "3", "17", "16m40s", "0", "0", "0", "-"]
    assert rows[3][:4] == ["?", NOWHERE, "no", "answer"]
    assert NOWHERE in result.stderr
    assert result.exit_code == 0


@pytest.mark.parametrize(("other", "is_shown"), [("f99b3903", False), ("0123abcd-dirty", True), ("", True)])
def test_status_keeps_the_builds_on_a_narrow_terminal_only_if_they_differ(monkeypatch, other, is_shown) -> None:
    def answer(id: int, commit: str) -> StatusResult:
        message = lockd_pb2.StatusResponse(node_id=id, leader_id=1, role="follower", version="1.2.3", commit=commit)
        return StatusResult(f"db{id}:2080", status_of(message))

    monkeypatch.setattr(status_module, "query_nodes", lambda *_: (answer(1, "f99b3903"), answer(2, other)))
    assert run(None, "status").stdout.splitlines()[1].split()[-2:] == ["1.2.3", "f99b3903"]
    assert [each["commit"] for each in json.loads(run(None, "status", "-o", "json").stdout)] == ["f99b3903", other]
    monkeypatch.setattr(terminal, "width", lambda: 80)
    assert ("1.2.3    f99b3903" in run(None, "status").stdout) == is_shown


def test_status_json_has_each_nodes_status_or_error(node: FakeNode) -> None:
    (status,) = json.loads(run(node, "status", "-o", "json").stdout)
    assert (status["endpoint"], status["role"], status["peers"]) == (node.endpoint, "leader", [])
    (silent,) = json.loads(run(None, "status", "-o", "json").stdout)
    assert (silent["endpoint"], set(silent)) == (NOWHERE, {"endpoint", "error"})


def test_status_without_a_leader_exits_69(node: FakeNode) -> None:
    node.leader_id = 0
    result = run(node, "status")
    assert result.exit_code == 69
    assert "none" in result.stdout
    assert result.stderr.startswith("lockd: there is no leader")
    assert run(None, "status").exit_code == 69
