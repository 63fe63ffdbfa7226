"""Tests the parsing of cluster.yml and of the Go lockd's JSON file, including the error messages."""

import json
from pathlib import Path

import pytest
import yaml

from lockd.config import ConfigError, Flags, Limits, NodeAddress
from lockd.config.cluster_file import parse
from lockd.config.load import resolve

ROOT = Path(__file__).resolve().parents[2]
NODES = "nodes: [{id: 1, host: 127.0.0.1}]\n"
THREE = """
nodes:
  - {id: 1, host: 127.0.0.1, port: 2080, http_port: 2081, peer_port: 2082}
  - {id: 2, host: 127.0.0.1, port: 2090, http_port: 2091, peer_port: 2092}
  - {id: 3, host: 127.0.0.1, port: 2100, http_port: 2101, peer_port: 2102}
"""


def refusal(text: str) -> str:
    """Returns the error message that parsing or validation gives for a file with this content."""
    with pytest.raises(ConfigError) as raised:
        resolve(parse(text, "cluster.yml"), Flags(id=1), {"HOME": "/home/me"}, lambda host: False)
    return str(raised.value)


def test_omitted_settings_get_their_defaults() -> None:
    cluster = parse(NODES, "cluster.yml")
    assert cluster.nodes == (NodeAddress(id=1, host="127.0.0.1", port=2080, http_port=0, peer_port=2082),)
    assert cluster.limits == Limits()
    assert (cluster.timing.heartbeat_ms, cluster.compaction.entries, cluster.insecure) == (100, 10_000, False)


def test_explicit_settings_override_the_defaults() -> None:
    cluster = parse(
        THREE
        + "data_dir: /var/lib/lockd\npeer_secret_file: secret\ninsecure: true\nelection_timeout_min_ms: 800\n"
        + "election_timeout_max_ms: 2000\nheartbeat_ms: 200\ncompact_entries: 500\ncompact_bytes: 2000000\n"
        + "limits: {owner_bytes: 100, list_page_max: 2000}\n",
        "cluster.yml",
    )
    assert [node.peer_endpoint for node in cluster.nodes] == ["127.0.0.1:2082", "127.0.0.1:2092", "127.0.0.1:2102"]
    assert (cluster.data_dir, cluster.peer_secret_file, cluster.insecure) == ("/var/lib/lockd", "secret", True)
    assert (cluster.timing.election_timeout_min_ms, cluster.timing.heartbeat_ms) == (800, 200)
    assert (cluster.compaction.entries, cluster.compaction.bytes) == (500, 2_000_000)
    assert (cluster.limits.owner_bytes, cluster.limits.list_page_max, cluster.limits.name_bytes) == (100, 2000, 512)
    assert cluster.limits.ttl_min_ms == 4000, "derived from the upper election timeout"


def test_cluster_file_values_are_not_misread_as_yaml_octals_or_booleans() -> None:
    """YAML 1.1 would read some of these as octal or base-60 numbers, or as booleans."""
    cluster = parse(
        "nodes: [{id: '1', host: 127.0.0.1, port: '2080'}]\ncompact_entries: 10_000\npeer_secret: 0777\n"
        "data_dir: 1:30\ninsecure: 'no'\n",
        "cluster.yml",
    )
    assert cluster.nodes == parse(NODES, "").nodes
    assert (cluster.compaction.entries, cluster.peer_secret, cluster.data_dir) == (10_000, "0777", "1:30")
    assert cluster.insecure is False
    assert parse('{"nodes": [{"id": 1, "host": "a"}], "peer_secret": 1e3}', "").peer_secret == "1e3"
    assert parse(NODES + "peer_secret: k3-$QZ.x_$a/9", "").peer_secret == "k3-$QZ.x_$a/9"


@pytest.mark.parametrize(
    "value", ['"s3cret', "[s3cret]", "*s3cret", "!s3cret x", "{s3cret: 1}", "s3cret: 1", "%s3cret"]
)
def test_config_errors_do_not_reveal_the_peer_secret(value: str) -> None:
    assert "s3cret" not in refusal(f"{NODES}peer_secret: {value}")


def test_example_cluster_file_is_valid() -> None:
    text = (ROOT / "cluster.example.yml").read_text()
    config = resolve(parse(text, "cluster.example.yml"), Flags(id=2), {"HOME": "/home/me"}, lambda host: False)
    assert [node.port for node in config.nodes] == [2080, 2090, 2100]
    assert config.data_dir == Path("lockd-data/2")
    assert config.warnings == ()


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ('{"1": "127.0.0.1:2080", "2": "127.0.0.1:2081"}', [(1, 2080, 12080), (2, 2081, 12081)]),
        ('{"7": "localhost:55535"}', [(7, 55535, 65535)]),
        ('{"7": "[::1]:55536"}', [(7, 55536, 45536)]),
        ('1: "127.0.0.1:2080"', [(1, 2080, 12080)]),
    ],
)
def test_go_lockd_cluster_file_is_parsed(text: str, ports: list[tuple[int, int, int]]) -> None:
    nodes = parse(text, "cluster.json").nodes
    assert [(node.id, node.port, node.peer_port) for node in nodes] == ports
    assert {node.http_port for node in nodes} == {0}
    assert not any(node.host.startswith("[") for node in nodes)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "the file: must be a mapping; its fields are nodes, data_dir"),
        ("[1, 2]", "the file: must be a mapping"),
        ("nodes: [", "the file: is neither YAML nor JSON"),
        ('{"nodes": ]}', "the file: is neither YAML nor JSON"),
        ("\x00", "the file: is neither YAML nor JSON"),
        ("nodes: [{id: 1, host: a}]\nnodes: []", "the file: has nodes twice (line 2)"),
        ('{"1": "a:1", "1": "b:1"}', "the file: has 1 twice (line 1)"),
        ("data_dir: x", "nodes: must be a list of nodes"),
        ("nodes: []", "nodes: must be a list of nodes"),
        ("nodes: [7]", "nodes[0]: must be a mapping; its fields are id, host"),
        ("nodes: [{host: a}]", "nodes[0].id: is missing"),
        ("nodes: [{id: 1}]", "nodes[0].host: is missing"),
        ("nodes: [{id: one, host: a}]", "nodes[0].id: must be a decimal integer, not 'one'"),
        ("nodes: [{id: true, host: a}]", "nodes[0].id: must be a decimal integer, not True"),
        ("nodes: [{id: 1, host: 7}]", "nodes[0].host: must be a host name or an address, not 7"),
        ("nodes: [{id: 1, host: a, prot: 7}]", "nodes[0].prot: is not a valid field; did you mean port?"),
        (NODES + "heartbeat: 7", "heartbeat: is not a valid field; did you mean heartbeat_ms?"),
        (NODES + "zzz: 7", "zzz: is not a valid field; the valid fields are nodes, data_dir"),
        (NODES + "limits: {ttl_min: 7}", "limits.ttl_min: is not a valid field; did you mean ttl_min_ms?"),
        ("nodes: [{id: 1, host: a, grpc_port: 7}]", "the valid fields are id, host, port, http_port"),
        ("nodes: [{id: 1, host: a, client_port: 7}]", "the valid fields are id, host, port, http_port"),
        ("nodes: [{id: 1, host: a, rest_port: 7}]", "the valid fields are id, host, port, http_port"),
        ("nodes: [{id: 1, host: a, http-port: 7}]", "did you mean http_port?"),
        (NODES + "limits: 7", "limits: must be a mapping"),
        (NODES + "heartbeat_ms: 0100", "heartbeat_ms: must be a decimal integer, not '0100'"),
        (NODES + "heartbeat_ms: 1:30", "heartbeat_ms: must be a decimal integer, not '1:30'"),
        (NODES + "heartbeat_ms: 0x64", "heartbeat_ms: must be a decimal integer, not '0x64'"),
        (NODES + f"heartbeat_ms: {'9' * 5000}", "must be a decimal integer, not"),
        (NODES + "heartbeat_ms: 1.5", "heartbeat_ms: must be a decimal integer, not 1.5"),
        (NODES + "insecure: 1", "insecure: must be true or false, not 1"),
        (NODES + "insecure:\n  peer_secret: s3cret", "insecure: must be true or false, not a mapping"),
        (NODES + "data_dir: $HOME/lockd", "data_dir: has a variable such as $HOME, which lockd does not expand"),
        (NODES + "peer_secret: ${LOCKD_PEER_SECRET}", "peer_secret: has a variable"),
        (NODES + 'data_dir: "D:\\temp"', "data_dir: must be a path, not 'D:\\temp'"),
        (NODES + "data_dir: [7]", "data_dir: must be a string: a path"),
        (NODES + 'data_dir: "a\\0b"', "data_dir: must be a path, not 'a\\x00b'"),
        (NODES + 'peer_secret_file: "\\ud800"', "peer_secret_file: must be a path, not '\\ud800'"),
        (NODES + "peer_secret_file: ''", "peer_secret_file: must be a path, not ''"),
        ('{"1": 7}', '"1": must be host:port in the Go lockd\'s format, not 7'),
        ('{"1": "nohost"}', "\"1\": 'nohost' is not host:port"),
        ('{"1": "::1:2080"}', "\"1\": '::1:2080' is not host:port"),
        (
            "nodes: [{id: 1, host: 127.0.0.1}, {id: 0, host: 127.0.0.2}]",
            "nodes: id 0: must be between 1 and 2147483648",
        ),
        ("nodes: [{id: 1, host: 127.0.0.1, port: 0}]", "nodes: id 1: port: 0 is not between 1 and 65535"),
        ("nodes: [{id: 1, host: 127.0.0.1, http_port: 65536}]", "http_port: 65536 is not between 0 and 65535"),
        ("nodes: [{id: 1, host: 127.0.0.1, peer_port: -1}]", "peer_port: -1 is not between 1 and 65535"),
        ("nodes: [{id: 1, host: 'a b'}]", "host: 'a b' is not a host name or an address"),
        ("nodes: [{id: 1, host: 'a:b'}]", "host: 'a:b' is not a host name or an address"),
        (
            "nodes: [{id: 1, host: 127.0.0.1}, {id: 1, host: 127.0.0.2}]",
            "nodes: two nodes have the id 1",
        ),
        (
            "nodes: [{id: 1, host: 127.0.0.1}, {id: 2, host: 127.0.0.1, port: 2082}]",
            "nodes: 127.0.0.1:2082 is both peer_port of node 1 and port of node 2",
        ),
        ('{"1": "localhost:2080", "2": "localhost:12080"}', "is both peer_port of node 1 and port of node 2"),
        (
            "nodes: [" + ", ".join(f"{{id: {n}, host: 127.0.0.{n}}}" for n in range(1, 11)) + "]",
            "nodes: has 10 nodes; the limit is 9",
        ),
        (
            "insecure: true\nnodes: [{id: 1, host: 0.0.0.0}, {id: 2, host: 127.0.0.1}]",
            "0.0.0.0 is not an address that other nodes can connect to",
        ),
        (NODES + "heartbeat_ms: 9", "heartbeat_ms: 9 is below the minimum of 10"),
        (NODES + "election_timeout_max_ms: 600001", "election_timeout_max_ms: 600001 is above the maximum of 600000"),
        (NODES + "compact_entries: 1", "compact_entries: 1 is below the minimum of 100"),
        (NODES + "history: {parts: 0}", "history.parts: 0 is below the minimum of 1"),
        (NODES + "compact_bytes: 1", "compact_bytes: 1 is below the minimum of 1048576"),
        (NODES + "limits: {name_bytes: 513}", "limits.name_bytes: 513 is above the maximum of 512"),
        (NODES + "limits: {connections_max: 9}", "limits.connections_max: 9 is below the minimum of 10"),
        (NODES + "limits: {tokens_max: 100001}", "limits.tokens_max: 100001 is above the maximum of 100000"),
        (NODES + "limits: {list_page_max: 10}", "limits.list_page_max: 10 is below the minimum of 1000"),
        (
            NODES + "election_timeout_min_ms: 1000",
            "election_timeout_min_ms: 1000 is not below election_timeout_max_ms, which is 1000",
        ),
        (
            NODES + "heartbeat_ms: 100\nelection_timeout_min_ms: 300",
            "heartbeat_ms: 100 is not below a third of election_timeout_min_ms, which is 300",
        ),
        (
            NODES + "heartbeat_ms: 134",
            "heartbeat_ms: 134 is not below a third of election_timeout_min_ms, which is 400",
        ),
        (
            NODES + "limits: {ttl_min_ms: 1999}",
            "limits.ttl_min_ms: 1999 is below 2000, twice election_timeout_max_ms, which is 1000",
        ),
        (
            NODES + "limits: {ttl_min_ms: 5000, ttl_max_ms: 4000}",
            "limits.ttl_max_ms: 4000 is below limits.ttl_min_ms, which is 5000",
        ),
        (
            NODES + "limits: {message_bytes: 20000, metadata_bytes: 9000}",
            "limits.message_bytes: 20000 is below 20560, twice the sum of metadata_bytes",
        ),
    ],
)
def test_invalid_cluster_file_gives_a_one_line_error_naming_the_file_and_the_problem(text: str, message: str) -> None:
    said = refusal(text)
    assert said.startswith("cluster.yml: ")
    assert message in said
    assert "\n" not in said


@pytest.mark.parametrize("layout", [{"indent": "\t"}, {"separators": (",", ":")}, {"separators": (",\t", ":\t")}])
def test_json_cluster_file_is_read_the_same_in_any_layout(layout):
    go_form = {"1": "db1:2080", "2": "db2:2080"}
    own_form = {"nodes": [{"id": 1, "host": "db1", "port": 2080}], "data_dir": "/srv/\U0001f512", "insecure": True}
    for content in (go_form, own_form):
        expected = parse(yaml.safe_dump(content, allow_unicode=True), "cluster")
        assert parse(f"\t{json.dumps(content, **layout)}\t\n", "cluster") == expected


@pytest.mark.parametrize("secret", ["a\tb", "a\x85b", "a \u2028 b", "a\x7fb"])
def test_secret_in_a_json_cluster_file_keeps_its_value_or_is_refused(secret):
    text = '{"nodes": [{"id": 1, "host": "db1"}], "peer_secret": "SECRET"}'
    assert parse(text.replace('"SECRET"', json.dumps(secret)), "cluster").peer_secret == secret
    if "\t" in secret:
        assert parse(text.replace("SECRET", secret), "cluster").peer_secret == secret
    else:
        with pytest.raises(ConfigError, match="control character"):
            parse(text.replace("SECRET", secret), "cluster")
