"""Parses cluster.yml, and the Go lockd's JSON cluster file. Value ranges are checked later, in validate.py."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import TypeGuard

from lockd.config.fields import Reader
from lockd.config.redis import redis_section
from lockd.config.security import auth_section, tls_section
from lockd.config.values import (
    Auth,
    Compaction,
    ConfigError,
    HistoryLimits,
    Limits,
    NodeAddress,
    RedisSettings,
    Timing,
    Tls,
)
from lockd.pki.names import is_ip
from lockd_client._config import files, strict_yaml
from lockd_client._config.files import BadFile
from lockd_client._config.strict_yaml import as_int, as_number, shown

DEFAULT_PORT = 2080
PEER_PORT_OFFSET = 2
PORT_MAX = 65535
GO_PEER_PORT_OFFSET = 10_000

_YAML_LINE_BREAK = re.compile("[\x85\u2028\u2029]")
_NODE_FIELDS = ("id", "host", "port", "http_port", "redis_port", "peer_port", "listen", "peer_listen", "priority")
_TIMING_FIELDS = tuple(each.name for each in fields(Timing))
_COMPACTION_FIELDS = tuple(f"compact_{each.name}" for each in fields(Compaction))
_LIMITS_FIELDS = tuple(each.name for each in fields(Limits))
_HISTORY_FIELDS = tuple(each.name for each in fields(HistoryLimits))
_FIELDS = (
    "nodes",
    "data_dir",
    "peer_secret_file",
    "peer_secret",
    "next_peer_secret_file",
    "insecure",
    "http_origins",
    *_TIMING_FIELDS,
    "slow_leader_steps_aside",
    *_COMPACTION_FIELDS,
    "limits",
    "history",
    "tls",
    "auth",
    "redis",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFile:
    """Contains the parsed content of cluster.yml. `source` is its name in messages, or empty if there is no file.

    Paths are kept as they are written. A token that is stored in a file has no hash yet.
    """

    source: str
    nodes: tuple[NodeAddress, ...]
    data_dir: str | None = None
    peer_secret_file: str | None = None
    peer_secret: str | None = field(default=None, repr=False)
    next_peer_secret_file: str | None = None
    insecure: bool = False
    http_origins: tuple[str, ...] = ()
    timing: Timing = Timing()
    slow_leader_steps_aside: bool = True
    compaction: Compaction = Compaction()
    limits: Limits = Limits()
    history: HistoryLimits = HistoryLimits()
    tls: Tls | None = None
    auth: Auth | None = None
    redis: RedisSettings = RedisSettings()


def read_cluster(path: Path) -> str:
    """Returns the text of a cluster file. Raises ConfigError if it cannot be read or decoded."""
    try:
        return files.text(files.read(path))
    except OSError as error:
        raise ConfigError("--cluster", f"cannot be read: {error.strerror}", str(path)) from error
    except BadFile as error:
        raise ConfigError("--cluster", str(error), str(path)) from error


def parse(text: str, source: str) -> ClusterFile:
    """Parses the text of a cluster file, without any I/O. Raises ConfigError if it is malformed."""
    content = _load(text, source)
    if _is_go_form(content):
        nodes = tuple(_go_node(int(key), value, source) for key, value in content.items())
        return ClusterFile(source=source, nodes=nodes)
    return _Reader(source).cluster(content)


def _load(text: str, source: str) -> object:
    """Parses YAML, which includes JSON. Numbers are kept as strings, exactly as they are written."""
    if text.lstrip().startswith("{") and (found := _YAML_LINE_BREAK.search(text)):
        what = f"has a control character that JSON and YAML read differently; write it as \\u{ord(found[0]):04x}"
        raise ConfigError("the file", what, source)
    try:
        return strict_yaml.load(text, error_prefix="is neither YAML nor JSON")
    except BadFile as error:
        raise ConfigError("the file", str(error), source) from error


# ---- the Go lockd's form: {"1": "host:port", ...}


def _is_go_form(content: object) -> TypeGuard[dict[str, object]]:
    return isinstance(content, dict) and bool(content) and all(as_int(key) is not None for key in content)


def _go_node(id: int, value: object, source: str) -> NodeAddress:
    if not isinstance(value, str) or as_int(value) is not None:
        raise ConfigError(f'"{id}"', f"must be host:port in the Go lockd's format, not {shown(value)}", source)
    host, port = split_address(value, f'"{id}"', source)
    down = port > PORT_MAX - GO_PEER_PORT_OFFSET
    peer_port = port - GO_PEER_PORT_OFFSET if down else port + GO_PEER_PORT_OFFSET
    return NodeAddress(id=id, host=host, port=port, http_port=0, peer_port=peer_port)


def split_address(text: str, name: str, source: str = "") -> tuple[str, int]:
    """Splits `host:port` or `[IPv6]:port`. Raises ConfigError, naming the setting `name`, for any other form."""
    host, colon, port = text.strip().rpartition(":")
    host = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    bare = host.count(":") and f"[{host}]" not in text
    if not colon or not host or bare or not (port.isascii() and port.isdecimal()):
        raise ConfigError(name, f"{text!r} is not host:port (for IPv6: [address]:port)", source)
    return host, int(port)


# ---- cluster.yml


class _Reader(Reader):
    def cluster(self, content: object) -> ClusterFile:
        top = self.mapping(content, "the file", _FIELDS)
        entries = top.get("nodes")
        if not isinstance(entries, list) or not entries:
            raise self.error("nodes", "must be a list of nodes, each with id, host, port and peer_port")
        timing = Timing(**self.integers(top, _TIMING_FIELDS))
        derived = {"ttl_min_ms": 2 * timing.election_timeout_max_ms}
        given = top.get("limits")
        limits = self.mapping({} if given is None else given, "limits", _LIMITS_FIELDS)
        history = self.mapping({} if top.get("history") is None else top["history"], "history", _HISTORY_FIELDS)
        compaction = self.integers(top, _COMPACTION_FIELDS)
        return ClusterFile(
            source=self.source,
            nodes=tuple(self.node(entry, index) for index, entry in enumerate(entries)),
            data_dir=self.path(top, "data_dir"),
            peer_secret_file=self.path(top, "peer_secret_file"),
            peer_secret=self.string(top, "peer_secret", "a secret"),
            next_peer_secret_file=self.path(top, "next_peer_secret_file"),
            insecure=self.boolean(top, "insecure"),
            http_origins=self.strings(top, "http_origins", "a list of origins, as in [https://console.example.org]"),
            timing=timing,
            slow_leader_steps_aside=self.boolean(top, "slow_leader_steps_aside", default=True),
            compaction=Compaction(**{key.removeprefix("compact_"): value for key, value in compaction.items()}),
            limits=Limits(**(derived | self.integers(limits, _LIMITS_FIELDS, "limits."))),
            history=HistoryLimits(**self.integers(history, _HISTORY_FIELDS, "history.")),
            tls=tls_section(self, top["tls"]) if "tls" in top else None,
            auth=auth_section(self, top["auth"]) if "auth" in top else None,
            redis=redis_section(self, top.get("redis")),
        )

    def node(self, entry: object, index: int) -> NodeAddress:
        prefix = f"nodes[{index}]"
        node = self.mapping(entry, prefix, _NODE_FIELDS)
        numbers = self.integers(node, ("id", "port", "http_port", "redis_port", "peer_port", "priority"), f"{prefix}.")
        if "id" not in numbers:
            raise self.error(f"{prefix}.id", "is missing; give each node a unique number, starting from 1")
        host = self.string(node, "host", "a host name or an address", f"{prefix}.")
        if host is None:
            raise self.error(
                f"{prefix}.host", "is missing; give the address at which peers and clients reach this node"
            )
        if as_number(host) is not None:
            raise self.error(f"{prefix}.host", f"must be a host name or an address, not {host}")
        port = numbers.get("port", DEFAULT_PORT)
        peer_port = numbers.get("peer_port", port + PEER_PORT_OFFSET)
        return NodeAddress(
            id=numbers["id"],
            host=host,
            port=port,
            http_port=numbers.get("http_port", 0),
            redis_port=numbers.get("redis_port", 0),
            peer_port=peer_port,
            listen=self.bind_address(node, "listen", port, prefix),
            peer_listen=self.bind_address(node, "peer_listen", peer_port, prefix),
            priority=numbers.get("priority", 0),
        )

    def bind_address(self, node: Mapping[str, object], name: str, port: int, prefix: str) -> tuple[str, int] | None:
        """Reads a bind address, which is HOST:PORT or HOST alone. The port defaults to the advertised `port`."""
        given = self.string(node, name, "HOST or HOST:PORT", f"{prefix}.")
        if given is None:
            return None
        host = given.strip().strip("[]")
        if ":" not in host or is_ip(host):
            return host, port
        return split_address(given, f"{prefix}.{name}", self.source)
