"""Tests the settings of the Redis port, and the port of a real node with TLS."""

import asyncio
import json
import signal
import socket
import ssl

import pytest

from lockd.config import ConfigError, Flags, RedisSettings
from lockd.config.cluster_file import parse
from lockd.config.load import resolve
from tests.redis_port.raw_client import connected
from tests.support.cluster import DAYS, Cluster
from tests.support.ports import free_port

NODE = "nodes: [{id: 1, host: 127.0.0.1, redis_port: 6380}]\n"


def resolved(text):
    return resolve(parse(text, "cluster.yml"), Flags(id=1), {"HOME": "/home/me"}, lambda _: True)


def test_redis_port_is_off_by_default_and_binds_to_the_clients_address():
    assert resolved("nodes: [{id: 1, host: 127.0.0.1}]").redis_listen is None
    config = resolved("nodes: [{id: 1, host: localhost, listen: 127.0.0.2, redis_port: 6380}]")
    assert (config.redis_listen, config.redis) == (("127.0.0.2", 6380), RedisSettings())


def test_redis_section_is_read_and_a_digest_of_digits_stays_a_string():
    section = f"redis: {{allow_unchecked_writes: false, master_names: [a], scripts: {{{'0' * 40}: extend}}}}"
    expected = RedisSettings(allow_unchecked_writes=False, master_names=("a",), scripts={"0" * 40: "extend"})
    assert resolved(NODE + section).redis == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (NODE.replace("6380", "2080"), "both port of node 1 and redis_port of node 1"),
        (NODE.replace("6380", "65536"), "redis_port: 65536 is not between"),
        (NODE.replace("127.0.0.1", "10.0.0.1"), "is not a loopback address"),
        (NODE + "redis: {allow_unchecked_writes: 2}", "redis.allow_unchecked_writes: must be true or false"),
        (NODE + "redis: {master_names: a}", "redis.master_names: must be a list"),
        (NODE + "redis: {script: {}}", "did you mean scripts"),
        (NODE + "redis: {scripts: [a]}", "redis.scripts: must map"),
        (NODE + "redis: {scripts: {abc: release}}", "not a SHA-1"),
        (NODE + f"redis: {{scripts: {{{'a' * 40}: unlock}}}}", "must be one of acquire, release"),
    ],
    ids=lambda value: value[-30:],
)
def test_invalid_redis_setting_is_refused(text, message):
    with pytest.raises(ConfigError, match=message):
        resolved(text)


def write_redis_settings(cluster, port, **section):
    content = json.loads(cluster.file.read_text())
    content["nodes"][0]["redis_port"] = port
    cluster.file.write_text(json.dumps(content | {"redis": section}))


@pytest.mark.slow
def test_node_exits_if_its_redis_port_is_in_use(tmp_path):
    with Cluster(tmp_path, 1) as cluster, socket.create_server(("127.0.0.1", 0)) as taken:
        write_redis_settings(cluster, taken.getsockname()[1])
        result = cluster.run_until_exit(1)
        assert result.returncode == 69
        assert "cannot listen for Redis clients on 127.0.0.1" in result.stderr


@pytest.mark.slow
def test_real_node_requires_tls_accepts_certificates_reloads_its_settings_and_stops_cleanly(tmp_path):
    grants = {"tokens": [{"name": "admin", "role": "admin"}], "certificates": [{"name": "operator", "role": "lock"}]}
    with Cluster(tmp_path, 1, tls="required", auth=grants) as cluster:
        write_redis_settings(cluster, port := free_port(), allow_unchecked_writes=False)
        cluster.start(1)
        cluster.wait_for_leader()
        files = cluster.secured.credentials()
        anonymous, certified = (ssl.create_default_context(cafile=files["cacert"]) for _ in range(2))
        certified.load_cert_chain(files["cert"], files["key"])

        async def use():
            for tls in None, anonymous:
                with pytest.raises((EOFError, OSError)):
                    async with connected(port, ssl=tls) as refused:
                        await refused("PING")
            async with connected(port, ssl=certified) as redis:
                assert await redis("SETNX", "k", "v") == 1
                assert "allow_unchecked_writes" in await redis("DEL", "k")
                write_redis_settings(cluster, port)
                cluster.nodes[1].send(signal.SIGHUP)
                await asyncio.to_thread(cluster.wait_for_log, 1, "cluster.yml reloaded")
                cluster.secured.authority.node(1, days=DAYS)
                await asyncio.to_thread(cluster.wait_for_log, 1, "certificates renewed")
                async with connected(port, cluster.secured.secret("admin"), ssl=certified) as admin:
                    assert admin.writer.get_extra_info("peercert") != redis.writer.get_extra_info("peercert")
                    assert (await admin("DEL", "k")).startswith("-NOPERM")
                assert await redis("DEL", "k") == 1
                assert await asyncio.to_thread(cluster.stop, 1) == [0]

        asyncio.run(use())
        assert [line for line in cluster.nodes[1].log_lines() if line.get("level") not in ("info", "warning")] == []
