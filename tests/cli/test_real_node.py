"""Tests the commands against a real node, especially its limits on names and values."""

import json
from collections.abc import Iterator

import pytest
from click.testing import Result

from tests.cli.command import run
from tests.support.cluster import running

NAMES = [
    "a",
    "x" * 512,
    "東" * 170 + "xx",  # 512 bytes
    "mysql://u@host:3306/db?a=b#c",
    "/var/lib/postgresql/main",
    "日本語",
    "with a space, a 'quote' and a \\",
    "-dash",
    "e\u0301 is not é",
]


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running(tmp_path_factory.mktemp("cli"), size=1) as cluster:
        yield cluster.nodes[1].endpoint


def ok(endpoint: str, *arguments: str) -> str:
    result = run(endpoint, *arguments)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", NAMES)
def test_unusual_names_work_in_the_lock_commands(endpoint: str, name: str) -> None:
    token = ok(endpoint, "lock", "--owner", "ann", "--", name).strip()
    assert run(endpoint, "lock", "--", name).exit_code == 1
    (hold,) = json.loads(ok(endpoint, "info", "-o", "json", "--", name))["holders"]
    assert (hold["name"], hold["token"], hold["owner"]) == (name, int(token), "ann")
    assert [each["name"] for each in json.loads(ok(endpoint, "list", "-o", "json", "--", name))["holders"]] == [name]
    assert run(endpoint, "wait", "--timeout", "0", "--", name).exit_code == 1
    ok(endpoint, "unlock", "--token", token, "--", name)
    ok(endpoint, "wait", "--timeout", "0", "--", name)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("", "is empty. A name must be 1 to 512 bytes of UTF-8 without control characters."),
        ("x" * 513, "name has 513 bytes; the limit is 512"),
        ("東" * 171, "name has 513 bytes; the limit is 512"),
        ("a\nb", "name has the control character U+000A at position 2"),
        ("\x7f", "name has the control character U+007F at position 1"),
        ("\x85", "name has the control character U+0085 at position 1"),
        ("a\udcff", "A name must be 1 to 512 bytes of UTF-8 without control characters."),
    ],
)
@pytest.mark.parametrize(
    "command",
    [
        ("lock",),
        ("unlock", "--token", "1"),
        ("unlock",),
        ("info",),
        ("wait",),
        ("break", "--token", "1", "--reason", "x", "--yes"),
    ],
)
@pytest.mark.slow_but_first
def test_cli_commands_reject_invalid_lock_names(endpoint: str, command: tuple[str, ...], name: str, text: str) -> None:
    check_refused(run(endpoint, *command, name), text)


@pytest.mark.parametrize("command", ["list", "watch"])
def test_invalid_prefixes_are_rejected(endpoint: str, command: str) -> None:
    check_refused(run(endpoint, command, "x" * 513), "prefix has 513 bytes; the limit is 512")
    check_refused(run(endpoint, command, "a\x1b"), "prefix has the control character U+001B at position 2")
    check_refused(run(endpoint, command, "\udcff"), "is not valid UTF-8")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("a", "--ttl", "0.5"), "--ttl 0.5 is too short: the cluster allows 2 to 86400 seconds. Try:"),
        (("a", "--ttl", "0.5"), "  lockd lock a --ttl 2\n"),
        (("a", "--lock-delay", "61"), "--lock-delay 61 is too long: the cluster allows at most 60 seconds. Try:"),
        (("a", "--reason", "x" * 513), "--reason has 513 bytes; the limit is 512"),
        (("a", "--owner", "x" * 257), "--owner has 257 bytes; the limit is 256"),
        (("a", "a"), "changed: lock 2's name is a duplicate"),
        (tuple(str(number) for number in range(65)), "the command has 65 names; it must have 1 to 64"),
    ],
)
def test_invalid_lock_arguments_are_rejected(endpoint: str, arguments: tuple[str, ...], text: str) -> None:
    check_refused(run(endpoint, "lock", *arguments), text)


def check_refused(result: Result, text: str) -> None:
    assert (result.exit_code, result.stdout) == (65, "")
    assert text in result.stderr


def test_shared_holders_coexist_and_exclude_a_writer(endpoint: str) -> None:
    first = ok(endpoint, "lock", "db/a", "db/b", "--shared", "--owner", "r1").strip()
    second = ok(endpoint, "lock", "db/b", "--shared", "--owner", "r2", "--ttl", "60").strip()
    refused = run(endpoint, "lock", "db/b").stderr.splitlines()
    assert refused[0].startswith("lockd: db/b is held shared by r1 for ")
    assert refused[0].endswith(f"token {first}, no TTL, one of 2 locks")
    assert refused[1].startswith("db/b is held shared by r2 for ")
    assert len(json.loads(ok(endpoint, "list", "db/", "--mode", "shared", "-o", "json"))["holders"]) == 3
    assert run(endpoint, "list", "db/", "--mode", "exclusive").stderr == "no matching locks are held\n"
    ok(endpoint, "unlock", "db/a", "--token", first)
    ok(endpoint, "unlock", "db/b", "--token", second)
    assert run(endpoint, "list", "db/").stderr == "no matching locks are held\n"


def test_timed_out_wait_names_the_holder(endpoint: str) -> None:
    token = ok(endpoint, "lock", "crane", "--owner", "ann").strip()
    late = run(endpoint, "lock", "crane", "--wait", "0.3", "-o", "json")
    assert (late.exit_code, json.loads(late.stdout)["outcome"]) == (1, "TIMED_OUT")
    assert "crane is held by ann" in late.stderr
    ok(endpoint, "unlock", "crane", "--token", token)


def test_lock_delay_blocks_a_lock_after_break(endpoint: str) -> None:
    token = ok(endpoint, "lock", "press", "--lock-delay", "60").strip()
    ok(endpoint, "break", "press", "--token", token, "--reason", "its host is gone", "--yes")
    refused = run(endpoint, "lock", "press")
    assert (refused.exit_code, refused.stdout) == (1, "")
    assert refused.stderr.startswith("lockd: press is blocked by a lock delay for another ")
    lock = json.loads(ok(endpoint, "info", "press", "-o", "json"))
    assert lock["holders"] == []
    assert lock["is_free"] is False
    assert lock["delay_remaining"] > 0


def test_leadership_transfer_is_refused_on_a_single_node(endpoint: str) -> None:
    refused = run(endpoint, "transfer")
    assert (refused.exit_code, refused.stderr) == (1, "lockd: node 1 is the only voter, and remains the leader\n")
