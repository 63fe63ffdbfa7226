"""Tests semaphores, tree locks, freezes, asks, conversions and take-overs in the commands, against a real node."""

import json
import re
import shlex
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from typing import Any

import pytest
from structlog.testing import capture_logs

from lockd.cli.commands import watch
from lockd.cli.output.locks import describe_slots
from lockd.testing import InProcessLockd
from lockd_client import Lock, LockdClient, LockdError
from tests.cli.command import run
from tests.cli.completing import answered
from tests.support.eventually import TIMEOUT_S, eventually


class Cli:
    """Runs command lines in this process."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint

    def __call__(self, line: str) -> tuple[int, str, str]:
        result = run(self.endpoint, *shlex.split(line))
        return result.exit_code, result.stdout, result.stderr

    def ok(self, line: str) -> str:
        code, stdout, stderr = self(line)
        assert code == 0, stderr
        return stdout.strip()

    def json(self, line: str) -> Any:
        return json.loads(self(f"{line} -o json")[1])

    def table(self, line: str) -> list[list[str]]:
        return [re.split(" {2,}", row.strip()) for row in self.ok(line).splitlines()]


@pytest.fixture(autouse=True)
def no_node_logs() -> Iterator[None]:
    """Keeps the node's log out of standard output, which the commands share.

    `capture_logs()` is not thread-safe. As an autouse fixture, this starts before the node's thread and ends after it.
    """
    with capture_logs():
        yield


@pytest.fixture
def cli(lockd_server: InProcessLockd) -> Cli:
    return Cli(lockd_server.endpoint)


Queue = Callable[[str, Callable[[LockdClient], object]], None]


@pytest.fixture
def queue(lockd_server: InProcessLockd, lockd_client: LockdClient) -> Iterator[Queue]:
    """Provides a function that calls another in a thread, and returns once that has joined the queue of a name."""
    client = lockd_server.client()

    def wait(call: Callable[[LockdClient], object]) -> None:
        with suppress(LockdError):  # The client is closed when the test ends.
            call(client)

    def start(name: str, call: Callable[[LockdClient], object]) -> None:
        before = lockd_client.get(name).waiters_count
        threads.submit(wait, call)
        eventually(lambda: lockd_client.get(name).waiters_count > before)

    with ThreadPoolExecutor(8) as threads, client:
        yield start


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("lock gpu --slots 0", 64, "--slots: 0 is not in the range 1<=x<=4096"),
        ("lock gpu --slots 4097", 64, "--slots: 4097 is not in the range 1<=x<=4096"),
        ("lock gpu --slots 2 --take 0", 64, "--take: 0 is not in the range 1<=x<=4096"),
        ("lock gpu --slots 2 --take 3", 65, "--take is 3, but it must be at most --slots, which is 2"),
        ("lock gpu --take 1", 65, "gpu has no size"),
        ("lock a --slot-of gpu", 65, "gpu has no size"),
        ("lock small --slots 8 --take 3", 65, "--take is 3, but an admin has set the size of small to 2"),
        ("lock gpu --slots 2 --shared", 64, "--slots and --shared cannot be combined"),
        ("lock gpu --take 2 --tree", 64, "--take and --tree cannot be combined"),
        ("lock a --slot-of copy=", 64, "the number of slots in 'copy=' must be between 1 and 4096"),
        ("lock a --slot-of copy=0", 64, "the number of slots in 'copy=0' must be between 1 and 4096"),
        ("lock a --slot-of =4", 65, "is empty"),
        ("lock a --slot-of a=4", 65, "a is named twice"),
        ("lock --slot-of copy=4 --take 2", 64, "lock requires NAME"),
        ("lock '' --tree", 65, "is empty"),
        ("lock a b --take-over 1 --ttl 5", 64, "--take-over accepts at most one NAME"),
        ("lock a --take-over 99 --ttl 5", 1, "ticket 99 does not hold a"),
        ("lock --take-over 1 --ttl 5 --shared", 64, "--take-over and --shared cannot be combined"),
        ("lock --take-over 1 --ttl 5 --wait 5", 64, "a takeover never waits"),
        ("lock --take-over 1", 64, "--take-over requires --ttl"),
        ("lock --take-over 99 --ttl 5", 1, "ticket 99 holds no lock"),
        ("lock a --heir bob", 64, "--heir requires --ttl"),
        (f"lock a --ttl 5 --heir {'x' * 999}", 65, "--heir"),
        ("run a --when-wanted NOPE -- true", 64, "--when-wanted: 'NOPE' is not a signal"),
        ("run a --when-asked 0 -- true", 64, "--when-asked: '0' is not a signal"),
        ("convert a --token 99", 1, "token 99 holds no lock"),
        ("convert --token 99", 64, "convert requires NAME"),
        ("freeze '' --reason x", 65, "is empty. A prefix must be 1 to 512 bytes"),
        ("freeze db/", 64, "freeze requires --reason"),
        ("freeze db/ --reason ' '", 65, "'--reason' is empty"),
        ("thaw db/", 1, "there is no freeze of exactly db/"),
        ("ask a --reason x", 1, "nobody holds a"),
        ("slots set small 0", 64, "SIZE: 0 is not in the range 1<=x<=4096"),
        ("slots remove gpu", 1, "gpu has no size"),
    ],
    ids=lambda value: str(value)[:40],
)
@pytest.mark.slow
def test_lock_semaphore_and_freeze_commands_reject_invalid_arguments_without_side_effects(
    cli: Cli, lockd_client: LockdClient, line: str, code: int, message: str
) -> None:
    lockd_client.set_size("small", 2)
    found, stdout, stderr = cli(line)
    assert (found, stdout) == (code, "")
    assert message in stderr
    assert not list(lockd_client.list())
    assert [(each.name, each.size) for each in lockd_client.list_sizes()] == [("small", 2)]


@pytest.mark.parametrize(
    ("numbers", "text"), [([2], "slot 2"), ([3, 0], "slots 0,3"), ([0, 1], "slots 0,1"), ([0, 1, 2, 5], "slots 0-2,5")]
)
def test_consecutive_semaphore_slot_numbers_are_printed_as_ranges(numbers: list[int], text: str) -> None:
    assert describe_slots(numbers) == text


@pytest.mark.slow
def test_cli_shows_which_slots_of_a_semaphore_are_held_and_by_whom(cli: Cli, queue: Queue) -> None:
    assert cli.json("lock gpu --slots 8 --take 4 --owner ann")["held_slots"] == {"gpu": [0, 1, 2, 3]}
    assert cli.json("lock db --slot-of gpu=8 --owner bob")["held_slots"] == {"gpu": [4]}
    cli.ok("lock gpu --slots 8 --owner eve")
    cli.ok("lock plain --shared")
    queue("gpu", lambda client: client.semaphore("gpu", slots=8, take=3, owner="big").acquire())

    code, _, stderr = cli("lock gpu --slots 8")
    assert code == 1
    assert stderr.startswith("lockd: gpu has 6 of 8 slots held, 2 reserved\nslots 0-3 of gpu are held by ann")
    explained = cli.ok("explain gpu")
    assert explained.startswith("gpu has 6 of 8 slots held, 2 reserved\n")
    assert "slot 4 of gpu is held by bob" in explained
    assert "position 1: big, 3 slots, waiting" in explained
    assert cli.json("explain gpu")["slots"] == 8
    assert cli.ok("info gpu").startswith("gpu: 6 of 8 slots held, 2 reserved, 1 waiter\n")
    assert [row[2] for row in cli.table("list --mode slots --waiters")] == [
        "MODE",
        "slots 0-3",
        "slot 4",
        "slot 5",
        "3 slots",
    ]
    assert [each["name"] for each in cli.json("list --mode shared")["holders"]] == ["plain"]


def test_usage_of_a_semaphore_counts_its_size_even_if_its_holders_state_a_lower_limit(cli: Cli) -> None:
    cli.ok("slots set gpu 3")
    cli.ok("lock gpu --slots 2 --take 2")
    assert cli.ok("info gpu").startswith("gpu: 2 of 3 slots held (its callers use at most 2), no waiters\n")


@pytest.mark.slow
def test_slots_command_sets_lists_and_removes_a_semaphore_size(cli: Cli) -> None:
    assert cli.json("slots set gpu 3") == {"name": "gpu", "size": 3, "previous_size": 0}
    assert cli("explain gpu")[2].endswith("(0 of 3 slots held)\n")
    assert cli.json("lock gpu --take 3")["held_slots"] == {"gpu": [0, 1, 2]}
    assert cli("slots set gpu 2") == (
        0,
        "",
        "3 slots of gpu are held, which is more than its size. Their holders keep them.\n",
    )
    assert cli.table("slots list") == [["NAME", "SIZE", "HELD", "WAITERS"], ["gpu", "2", "3", "0"]]
    assert cli.json("slots list other") == {"sizes": []}
    assert cli.json("slots remove gpu")["previous_size"] == 2
    assert cli("slots list") == (0, "", "no semaphore has a size\n")


@pytest.mark.slow
def test_frozen_prefix_blocks_the_locks_beneath_it_until_it_is_thawed(cli: Cli) -> None:
    token = cli.ok("freeze db/ --reason 'disk swap' --owner ops")
    frozen = f"db/main is in the tree db/, which is frozen by ops for 0s: token {token}, no TTL, reason: disk swap"
    assert cli("lock db/main") == (1, "", f"lockd: {frozen}\n")
    assert cli("wait db/main --timeout 0")[0] == 1
    assert "db/: ops thaws it: lockd thaw db/\n" in cli.ok("explain db/main")
    assert cli.table("list db/main --mode tree")[1][:2] == ["db/", "exclusive tree"]
    assert cli.table("info db/main")[4][:3] == [token, "exclusive tree", "db/"]

    code, _, stderr = cli("thaw db/main")
    assert (code, stderr.splitlines()[-1]) == (1, "lockd thaw db/")
    assert cli.json("thaw db/")["freeze"]["token"] == int(token)
    cli.ok("lock db/main")


@pytest.mark.slow
def test_timed_out_freeze_command_lists_the_remaining_lock_holders(cli: Cli) -> None:
    cli.ok("lock db/a --owner ann")
    cli.ok("lock db/b --shared --owner bob")
    cli.ok("lock dc --owner elsewhere")
    code, stdout, stderr = cli("freeze db/ --reason swap --wait 0")
    assert (code, stdout) == (1, "")
    assert sorted(re.findall(r"^  (\S+) is held (?:shared )?by (\w+)", stderr, re.M)) == [
        ("db/a", "ann"),
        ("db/b", "bob"),
    ]
    assert cli.json("freeze db/ --reason swap --wait 0")["frozen"] is False

    suggested = stderr.splitlines()[-1].removeprefix("lockd ")
    assert [each["owner"] for each in cli.json(suggested)["holders"]] == ["ann", "bob"]
    assert "bob" not in cli("lock db/ --tree --shared")[2], "a shared holder does not block a shared tree"
    assert "db/a is held by ann" in cli("lock db/ --tree --shared")[2]


@pytest.mark.slow
def test_freeze_command_waits_one_minute_for_lock_holders_by_default(cli: Cli, lockd_server: InProcessLockd) -> None:
    cli.ok("lock db/a --owner ann")
    with ThreadPoolExecutor() as threads:
        freezing = threads.submit(cli, "freeze db/ --reason swap")
        lockd_server.until_waiting("db/a")
        lockd_server.advance(61)
        code, _, stderr = freezing.result(TIMEOUT_S)
    assert code == 1
    assert stderr.startswith("lockd: db/ was not frozen within 1m00s. These holders are left:\n  db/a is held by ann")


@pytest.mark.slow
def test_explain_shows_who_blocks_a_waiting_tree_lock_and_who_overtakes_it(cli: Cli, queue: Queue) -> None:
    cli.ok("lock db/busy --owner bob")
    cli.ok("lock db/first --owner eve")
    locks: list[Lock] = []

    def two_locks(client: LockdClient) -> None:
        for name in ("db/first", "db/busy"):
            locks.append(client.lock(name, owner="ann"))
            locks[-1].acquire()

    queue("db/first", two_locks)
    queue("db/other", lambda client: client.freeze("db/", reason="swap", owner="ops"))
    explained = cli.ok("explain db/other")
    assert "position 1: ops, exclusive tree db/, waiting" in explained
    assert "The tree lock on db/ is waiting for these holders beneath it:\ndb/busy is held by bob" in explained
    assert "db/first: eve releases it: lockd unlock db/first --token 2" in explained

    cli.ok("unlock db/first --token 2")
    (passing,) = eventually(lambda: cli.json("explain db/busy")["passing"])
    assert (passing["waiter"]["owner"], passing["passed"][0]["owner"]) == ("ann", "ops")
    assert "ann goes ahead of ops, to avoid a deadlock" in cli.ok("explain db/busy")


@pytest.mark.slow
def test_first_release_request_is_shown_by_explain_info_list_and_history(cli: Cli) -> None:
    first, second = cli.ok("lock index --shared --owner ann"), cli.ok("lock index --shared --owner bob")
    asked = cli.ok(f"ask index --token {first} --reason deploy --owner ops")
    assert asked.splitlines()[1:] == ["  asked for 0s ago by ops (deploy)"]
    again = cli.json("ask index --reason later --owner eve")["holders"]
    assert [(each["token"], each["asked"]["by"]) for each in again] == [(int(first), "ops"), (int(second), "eve")]
    assert cli("ask index --token 99 --reason x")[::2] == (1, "lockd: token 99 does not hold index\n")
    for command in ("explain index", "info index", "list", "history index"):
        assert "ops (deploy)" in cli.ok(command), command


@pytest.mark.slow
def test_convert_command_replaces_the_fencing_token_only_if_it_succeeds(cli: Cli) -> None:
    mine, other = cli.ok("lock index --shared"), cli.ok("lock index --shared --owner bob")
    code, stdout, stderr = cli(f"convert index --token {mine}")
    assert (code, stdout, len(stderr.splitlines())) == (1, "", 2)
    assert "keeps its locks\nindex is held shared by bob" in stderr

    cli.ok(f"unlock index --token {other}")
    upgraded = cli.ok(f"convert index --token {mine}")
    assert [(each["mode"], each["token"]) for each in cli.json("list")["holders"]] == [("EXCLUSIVE", int(upgraded))]
    assert cli(f"unlock index --token {mine}")[0] == 1
    assert f"converted, now token {upgraded}" in cli.ok("history index")
    assert "gpu has no size" in cli(f"convert index --slot-of gpu --token {upgraded}")[2]
    assert cli.json(f"convert index --shared --slot-of gpu=2 --token {upgraded}")["held_slots"] == {"gpu": [0]}


@pytest.mark.slow
def test_lock_handover_ticket_can_be_used_only_once(cli: Cli) -> None:
    ticket = cli.ok("lock export --slot-of copy=4 --ttl 10m --heir bob")
    taken = cli.json(f"lock --take-over {ticket} --ttl 1m --owner worker")
    assert (sorted(taken["names"]), taken["held_slots"]) == (["copy", "export"], {"copy": [0]})
    assert cli.json(f"lock --take-over {ticket} --ttl 1m")["outcome"] == "NOT_HELD"
    (holder,) = cli.json("info export")["holders"]
    assert (holder["owner"], holder["token"], holder["ttl"]) == ("worker", taken["token"], 60)


@pytest.mark.slow
def test_watch_command_describes_tree_locks_slots_release_requests_and_conversions(
    cli: Cli, lockd_client: LockdClient
) -> None:
    cli.ok("lock db/ --tree --slot-of copy=4 --owner ann")
    cli.ok("ask db/a --reason deploy --owner ops")
    cli.ok("convert db/ --tree --shared --token 1")
    events = list(islice(lockd_client.watch("", 1), 4))
    assert [re.split(" {2,}", watch._line(event))[2:] for event in events] == [
        ["granted", "db/ (exclusive tree), copy (slot 0)", "token 1, ann"],
        ["asked", "db/ (exclusive tree), copy (slot 0)", "token 1, ann, by ops: deploy"],
        ["released", "db/ (exclusive tree), copy (slot 0)", "token 1, replaced by 2, ann: converted"],
        ["granted", "db/ (shared tree)", "token 2, replaces 1, ann"],
    ]
    shown = json.loads(watch._json(events[0]))
    assert (shown["trees"], shown["held_slots"]) == (["db/"], {"copy": [0]})


@pytest.mark.slow
def test_shell_completion_offers_semaphores_frozen_prefixes_and_signal_names(cli: Cli) -> None:
    for line in ("slots set gpu 4", "lock copy --slots 2", "lock plain", "freeze db/ --reason swap"):
        cli.ok(line)
    assert answered(cli.endpoint, "run", "--slot-of", "") == ["copy", "gpu"]
    assert answered(cli.endpoint, "slots", "remove", "g") == ["gpu"]
    assert answered(cli.endpoint, "thaw", "") == ["db/"]
    assert answered(cli.endpoint, "info", "db/m") == []
    assert answered(cli.endpoint, "convert", "plain", "--token", "") == ["2"]
    assert answered(cli.endpoint, "run", "--when-wanted", "US") == ["USR1", "USR2"]
