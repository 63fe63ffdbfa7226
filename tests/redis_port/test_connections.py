"""Tests the connections of the Redis port: handshakes, access, pipelining, limits, discovery and shutdown."""

import asyncio
import hashlib
import socket
from dataclasses import replace

import pytest

from lockd.config import Auth, DeclaredToken, RedisSettings
from lockd.raft.replica import Replica
from lockd.redis_port import availability, listener
from lockd.redis_port.connection import LOGIN_BYTES_MAX, PIPELINE_MAX, STALL_S
from lockd.redis_port.freshness import Freshness
from lockd_client.proto import lockd_pb2 as pb
from tests.redis_port.lock_scripts import GET, RELEASES
from tests.redis_port.raw_client import connected, listener_of, packed, script, serving
from tests.support.eventually import async_eventually
from tests.support.metrics import metrics
from tests.support.node import running_with_http


def token(name, role, *prefixes):
    return DeclaredToken(name=name, role=role, prefixes=prefixes, sha256=hashlib.sha256(name.encode()).digest())


AUTH = Auth(tokens=(token("ann", "lock"), token("bob", "lock"), token("ci", "lock", "ci/"), token("viewer", "read")))


@pytest.fixture(autouse=True)
def manual_checks(monkeypatch):
    """Stops the listener from counting real seconds, so that only pass_seconds() does."""
    monkeypatch.setattr(listener, "CHECK_S", 3600)


def pass_seconds(node, seconds):
    for _ in range(seconds):
        listener_of(node).check()


async def assert_closed(client):
    with pytest.raises(EOFError):
        await client.read()


async def test_hello_switches_the_protocol_and_client_list_shows_only_the_caller():
    async with serving() as (node, redis), connected(node.daemon.redis_port) as other:
        assert await other("CLIENT", "SETNAME", "other") == "+OK"
        assert (await redis("HELLO", 4)).startswith("-NOPROTO")
        assert (await redis("HELLO", 3, "SETNAME", "me"))[b"proto"] == 3
        (line,) = (await redis("CLIENT", "LIST")).splitlines()
        assert b" name=me db=0 resp=3" in line
        assert await redis("INFO", "replication") == b"# Replication\r\nrole:master\r\nconnected_slaves:0\r\n"
        redis.writer.write(b"PING\r\nQUIT\r\nPING\r\n")
        assert [await redis.read(), await redis.read()] == ["+PONG", "+OK"]
        await assert_closed(redis)


async def test_commands_of_a_transaction_do_not_run():
    async with serving() as (_, redis):
        replies = [await redis(*command) for command in (["MULTI"], ["SETNX", "k", "v"], ["EXEC"], ["GET", "k"])]
        assert [reply and reply.split()[0] for reply in replies] == ["+OK", "-REFUSED", "-EXECABORT", None]


async def test_nothing_is_served_before_authentication():
    async with serving(auth=AUTH) as (_, redis):
        for command in ("PING",), ("HELLO", 3), ("SETNX", "k", "v"), ("SENTINEL", "MASTERS"), ("INFO",):
            assert (await redis(*command)).startswith("-NOAUTH")
        for login in ("AUTH", "wrong"), ("AUTH", ""), ("AUTH", b"\xff"), ("HELLO", 3, "AUTH", "ann", "wrong"):
            assert (await redis(*login)).startswith("-WRONGPASS")
        assert f"the limit is {LOGIN_BYTES_MAX}" in await redis("AUTH", "x" * LOGIN_BYTES_MAX)
        await assert_closed(redis)


async def test_commands_pipelined_behind_auth_run_as_its_identity():
    async with serving(auth=AUTH) as (node, redis):
        redis.writer.write(packed("HELLO", 3, "AUTH", "default", "ann") + packed("SETNX", "k", "v"))
        assert [(await redis.read())[b"role"], await redis.read()] == [b"master", 1]
        assert [hold.key.caller for hold in node.replica.state.holds.values()] == ["ann"]


async def test_another_identity_cannot_use_a_value_that_it_has_read():
    async with serving(auth=AUTH) as (node, ann), connected(node.daemon.redis_port, "bob") as bob:
        await ann("AUTH", "ann")
        await ann("SET", "k", "secret", "NX", "EX", 600)
        value = await bob("GET", "k")
        for command in script("release", "k", value), script("extend", "k", value, 0):
            assert await bob(*command) == "-NOPERM 'k' is held by another identity"
        assert await bob("DEL", "k") == "-NOPERM 'k' is held by another identity"
        async with connected(node.daemon.redis_port, "ann") as again:
            assert [await again("GET", "k"), await again(*script("release", "k", value))] == [value, 1]


@pytest.mark.parametrize("password", ["ci", "viewer"])
async def test_roles_and_prefixes_apply_also_to_polls_of_a_held_lock(password):
    async with serving(auth=AUTH) as (node, ann), connected(node.daemon.redis_port, password) as other:
        await ann("AUTH", "ann")
        await ann("SETNX", "held", "v")
        for command in ("SETNX", "held", "w"), ("SETNX", "free", "w"), script("release", "held", "w"):
            assert (await other(*command)).startswith("-NOPERM")


async def test_connection_is_closed_when_its_token_is_revoked():
    async with serving(auth=AUTH) as (node, redis):
        await redis("AUTH", "ann")
        node.authority.declare(Auth())
        assert (await redis("SETNX", "k", "v")).startswith("-NOAUTH")
        pass_seconds(node, 1)
        await assert_closed(redis)


async def test_redis_locks_and_other_locks_exclude_each_other():
    async with serving() as (node, redis):
        await redis("SETNX", "redis", "v")
        assert not (await node.lock("redis")).acquired
        await node.lock("shared", mode=pb.SHARED, owner="reader")
        await node.lock("frozen/", mode=pb.EXCLUSIVE_TREE)
        assert [await redis("SETNX", name, "v") for name in ("shared", "frozen/a")] == [0, 0]
        assert b"held by 'reader'" in await redis("GET", "shared")


async def start_break(node, name):
    (holder,) = (await node.get(name)).holders
    assert (await node.unlock(token=holder.token, force=True, stop_ms=-1)).told_to_stop


WAYS_TO_RELEASE = [
    script("release", "k", "v"),
    ("EVAL", RELEASES[0], 1, "k", "v"),
    script("extend", "k", "v", 0),
    ("DEL", "k"),
    ("PEXPIRE", "k", 0),
]
WAYS_TO_EXTEND = [
    script("extend_all", "k", "v", 900_000),
    script("extend_or_acquire", "k", "v", 900_000),
    script("add_or_extend", "k", "v", 1000, 0),
    ("EXPIRE", "k", 900),
    ("SET", "k", "v", "XX", "EX", 900),
]


async def test_broken_lock_without_a_ttl_can_be_checked_and_released_but_not_extended():
    async with serving() as (node, redis):
        for release, extension in zip(WAYS_TO_RELEASE, WAYS_TO_EXTEND, strict=True):
            assert await redis("SET", "k", "v", "NX") == "+OK"
            await start_break(node, "k")
            assert await redis("GET", "k") == b"v"
            assert await redis(*extension) in (0, None)
            assert await redis("GET", "k") == b"v"
            assert await redis("EVAL", f"return {GET} == ARGV[1]", 1, "k", "v") == 1
            assert await redis(*script("extend_if_positive", "k", "v", 0)) == 1
            assert await redis(*script("extend", "k", "other", 600_000)) == 0
            assert await redis(*script("release", "k", "other")) == 0
            assert await redis("SETNX", "k", "w") == 0
            assert await redis(*release) == 1
            assert await redis("EXISTS", "k") == 0


async def test_broken_lock_with_a_ttl_looks_like_someone_elses_to_its_holder():
    async with serving() as (node, redis):
        await redis("SET", "k", "v", "NX", "EX", 600)
        await start_break(node, "k")
        checks = [("EVAL", f"return {GET} == ARGV[1]", 1, "k", "v"), script("extend_if_positive", "k", "v", 0)]
        for command in *checks, *WAYS_TO_RELEASE, *WAYS_TO_EXTEND:
            assert int(await redis("GET", "k")) == 1 - 2**31  # Caches can deserialize it, and kill() finds no group.
            assert await redis(*command) in (0, None), command
        assert 0 < await redis("TTL", "k") <= 600
        assert not (await node.lock("k")).acquired


async def test_release_of_one_name_does_not_confirm_the_stop_of_a_whole_set():
    async with serving() as (node, redis):
        await redis("SET", "sample", "v", "NX")
        (sample,) = (await node.get("sample")).holders
        wants = [pb.Want(name="k"), pb.Want(name="other")]
        request = pb.RequestId(client=b"c" * 16, sequence=1, not_after_ms=60_000)
        hold = await node.lock(wants=wants, metadata=sample.metadata, in_use=True, request=request)
        assert (await node.unlock(token=hold.token, force=True, stop_ms=-1)).told_to_stop
        assert await redis(*script("release", "k", "v")) == 0
        assert [holder.token for holder in (await node.get("k")).holders] == [hold.token]


@pytest.mark.slow
async def test_long_pipeline_is_answered_in_order_shares_entries_and_leaves_few_records():
    count = 4 * PIPELINE_MAX
    async with serving() as (node, redis):
        before = node.replica.log.last
        for index in range(count):
            redis.send("SET", index, "v", "NX", "EX", 600)
            redis.send("ECHO", index)
            redis.send(*script("release", str(index), "v"))
        for index in range(count):
            assert [await redis.read() for _ in range(3)] == ["+OK", b"%d" % index, 1]
        assert node.replica.log.last - before < count
        assert len(node.replica.state.records) <= PIPELINE_MAX
        assert node.daemon.services.http_context.calls.counts()["Redis.SET", "OK"] == count


async def test_metrics_count_connections_and_commands():
    async with running_with_http(redis=RedisSettings()) as (daemon, http), connected(daemon.redis_port) as redis:
        for command in ("SETNX", "k", "v"), ("SETNX", "k", "w"), ("HSET", "k", "v"):
            await redis(*command)
        found = await metrics(http)
        assert found.value("lockd_redis_connections") == 1
        for method, outcome in ("SETNX", "OK"), ("SETNX", "NOT_DONE"), ("other", "INVALID_ARGUMENT"):
            assert found.value("lockd_calls_total", method=f"Redis.{method}", outcome=outcome) == 1


async def test_set_that_has_not_been_sent_is_dropped_when_its_client_disconnects(monkeypatch):
    async with serving() as (node, redis):
        with monkeypatch.context() as leaderless:
            leaderless.setattr(Replica, "_send_calls", lambda *_: None)
            redis.send("SETNX", "k", "v")
            await async_eventually(lambda: node.admission.caller_limits.in_flight)
            redis.writer.close()
            await async_eventually(lambda: not listener_of(node).connections)
        assert not node.admission.caller_limits.in_flight
        assert not (await node.get("k")).holders


async def test_incomplete_command_times_out_but_an_idle_connection_stays_open():
    async with serving() as (node, idle), connected(node.daemon.redis_port) as stalled:
        stalled.writer.write(packed("PING") + b"*2\r\n$3\r\nGET\r\n$100\r\nk")
        assert [await stalled.read(), await idle("PING")] == ["+PONG", "+PONG"]
        pass_seconds(node, STALL_S + 1)
        await assert_closed(stalled)
        assert await idle("PING") == "+PONG"


async def test_connection_that_does_not_authenticate_times_out():
    async with serving(auth=AUTH) as (node, redis):
        for _ in range(STALL_S + 1):
            await redis("PING")
            pass_seconds(node, 1)
        await assert_closed(redis)


@pytest.mark.slow
async def test_client_that_does_not_read_is_not_served_further_and_is_disconnected():
    async with serving() as (node, redis), connected(node.daemon.redis_port) as other:
        redis.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        redis.writer.write(packed("ECHO", "x" * 60_000) * 400)
        await async_eventually(lambda: node.unsent._bytes)
        assert sum(node.unsent._bytes.values()) < 200_000
        assert await other("PING") == "+PONG"

        def is_disconnected():
            pass_seconds(node, STALL_S + 1)
            return len(listener_of(node).connections) == 1

        await async_eventually(is_disconnected)
        assert not node.unsent._bytes


async def test_new_connection_at_the_limit_replaces_only_an_idle_one():
    async with serving(connections_max=2) as (node, idle), connected(node.daemon.redis_port) as busy:
        assert [await idle("PING"), await busy("PING")] == ["+PONG", "+PONG"]
        async with connected(node.daemon.redis_port) as refused:
            await assert_closed(refused)
        pass_seconds(node, listener.EVICT_IDLE_AFTER_S)
        await busy("PING")
        async with connected(node.daemon.redis_port) as admitted:
            assert [await admitted("PING"), await busy("PING")] == ["+PONG", "+PONG"]
        await assert_closed(idle)


async def test_node_names_itself_as_the_master():
    async with serving() as (node, redis):
        address = [b"127.0.0.1", b"%d" % node.daemon.redis_port]
        assert await redis("SENTINEL", "get-master-addr-by-name", "anything") == address
        assert [master[:2] for master in await redis("SENTINEL", "masters")] == [
            [b"name", b"mymaster"],
            [b"name", b"lockd"],
        ]
        assert [await redis("SENTINEL", "sentinels", "any"), await redis("ROLE")] == [[], [b"master", 0, []]]
        assert "not supported" in await redis("SUBSCRIBE", "news")
        assert await redis("SUBSCRIBE", "+switch-master") == [b"subscribe", b"+switch-master", 1]
        assert await redis("PING") == [b"pong", b""]


@pytest.mark.parametrize(
    "command",
    [("SENTINEL", "get-master-addr-by-name", "any"), ("ROLE",), ("INFO",), ("PING",), ("PSUBSCRIBE", "*")],
    ids=lambda command: command[0],
)
async def test_node_without_a_leader_hangs_up_on_a_client_that_checks_it(monkeypatch, command):
    monkeypatch.setattr(availability.Availability, "is_down", True)
    async with serving(leads=False) as (_, redis):
        redis.send(*command)
        await assert_closed(redis)


async def test_lock_command_on_a_node_without_a_leader_fails_and_closes_its_connection(monkeypatch):
    monkeypatch.setattr(availability, "CHECK_S", 3600)
    async with serving(leads=False, default_deadline_ms=100) as (_, redis):
        assert (await redis("SETNX", "k", "v")).startswith("-READONLY")
        await assert_closed(redis)


async def test_node_that_loses_its_leader_closes_its_connections_and_serves_again_later(monkeypatch):
    async with serving() as (node, idle), connected(node.daemon.redis_port) as subscriber:
        await subscriber("SUBSCRIBE", "+switch-master")
        with monkeypatch.context() as leaderless:
            leaderless.setattr(availability, "CHECK_S", 0.001)
            leaderless.setattr(Freshness, "has_leader", False)
            await assert_closed(idle)
            await assert_closed(subscriber)
            async with connected(node.daemon.redis_port) as late:
                await late("SELECT", 1)
                pass_seconds(node, 2)
                await assert_closed(late)
        async with connected(node.daemon.redis_port) as redis:
            assert await redis("PING") == "+PONG"


async def test_subscribers_are_told_to_move_here_when_another_node_fails_even_before_it_has_reported(monkeypatch):
    async with serving() as (node, named), connected(node.daemon.redis_port) as any_name:
        await named("SENTINEL", "get-master-addr-by-name", "shop")
        await named("SUBSCRIBE", "+switch-master")
        assert "not supported" in await any_name("PSUBSCRIBE", "locks:*")
        assert await any_name("PSUBSCRIBE", "[-+]sdown") == [b"psubscribe", b"[-+]sdown", 1]
        commands = listener_of(node).commands
        commands.nodes = [*commands.nodes, replace(commands.nodes[0], id=2, host="db2", redis_port=6380)]
        monkeypatch.setattr(availability, "CHECK_S", 0.001)
        switch = b"shop db2 6380 127.0.0.1 %d" % node.daemon.redis_port
        assert await named.read() == [b"message", b"+switch-master", switch]
        assert await any_name.read() == [b"pmessage", b"[-+]sdown", b"+sdown", b"master mymaster db2 6380"]


async def test_draining_node_answers_the_commands_in_flight_and_closes_its_connections(monkeypatch):
    async with serving() as (node, redis), connected(node.daemon.redis_port) as idle:
        await idle("PING")
        with monkeypatch.context() as slow:
            slow.setattr(Replica, "_send_calls", lambda *_: None)
            redis.send("SETNX", "k", "v")
            await async_eventually(lambda: node.admission.caller_limits.in_flight)
            await listener_of(node).drain()
            await assert_closed(idle)
            assert listener_of(node).is_busy
        assert await redis.read() == 1
        await assert_closed(redis)
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", node.daemon.redis_port)


@pytest.mark.linux
async def test_silent_connection_is_probed_after_five_minutes_and_given_up_after_ten():
    async with serving() as (node, redis):
        await redis("PING")
        (connection,) = listener_of(node).connections
        idle_s, every_s, probes, unacknowledged_ms = (
            connection._socket.getsockopt(socket.IPPROTO_TCP, option)
            for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT, socket.TCP_USER_TIMEOUT)
        )
        assert (idle_s, idle_s + probes * every_s, unacknowledged_ms) == (300, 600, 600_000)
