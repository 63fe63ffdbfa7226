"""A node starts and reloads its configuration while DNS is slow or not up yet."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from lockd.cli import exits
from lockd.cli.commands import serve
from lockd.config import ConfigError, Flags
from lockd.config.hosts import UnresolvedHost
from lockd.config.load import load_again, load_to_serve
from tests.support.dns import fake_dns
from tests.support.eventually import eventually

# Nothing is sent to the second and third address. They are only found not to be local.
RECORDS = {"db1.lockd.test": "127.0.0.1", "db2.lockd.test": "203.0.113.2", "db3.lockd.test": "203.0.113.3"}


def write_file(folder: Path, ids: tuple[int, ...] = (1, 2, 3)) -> Path:
    nodes = ", ".join(f"{{id: {id}, host: db{id}.lockd.test}}" for id in ids)
    file = folder / "cluster.yml"
    file.write_text(f"nodes: [{nodes}]\ninsecure: true\npeer_secret: sixteen bytes or more\ndata_dir: data\n")
    return file


@pytest.mark.parametrize("id", [None, 1])
@pytest.mark.parametrize("is_down", [True, False], ids=["server down", "no record yet"])
def test_node_waits_for_its_host_name_to_resolve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, id: int | None, is_down: bool
):
    def start_dns(_seconds: float) -> None:
        if dns.lookups["db1.lockd.test"] == 3:
            dns.is_down, dns.records = False, RECORDS

    monkeypatch.setattr("time.sleep", start_dns)
    with fake_dns({}) as dns, capture_logs() as log:
        dns.is_down = is_down
        config = serve._load_when_names_resolve(Flags(cluster=write_file(tmp_path), id=id))
    assert config.me.id == 1
    (line,) = log
    assert line["event"] == "waiting for this node's host name to resolve"
    assert "cannot resolve db1.lockd.test (" in line["reason"]


def test_dns_timeout_exits_with_a_code_that_allows_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(serve, "DNS_WAIT_S", 0.0)
    with fake_dns({}), pytest.raises(exits.Failure, match=r"cannot resolve db1\.lockd\.test") as failure:
        serve._load_when_names_resolve(Flags(cluster=write_file(tmp_path)))
    assert failure.value.code == exits.UNAVAILABLE


def test_node_does_not_wait_for_peer_names_to_resolve(tmp_path: Path):
    with fake_dns({"db1.lockd.test": "127.0.0.1"}):
        assert load_to_serve(Flags(cluster=write_file(tmp_path))).me.id == 1


def test_cluster_file_with_no_node_on_this_machine_is_a_config_error_not_a_dns_error(tmp_path: Path):
    with fake_dns(RECORDS), pytest.raises(ConfigError, match="no node has an address of this machine") as error:
        load_to_serve(Flags(cluster=write_file(tmp_path, (2, 3))))
    assert not isinstance(error.value, UnresolvedHost)


def test_node_host_names_are_resolved_in_parallel_and_only_once(tmp_path: Path):
    with ThreadPoolExecutor(1) as pool, fake_dns(RECORDS) as dns:
        dns.answering.clear()
        loading = pool.submit(load_to_serve, Flags(cluster=write_file(tmp_path)))
        eventually(lambda: len(dns.lookups) == 3)
        dns.answering.set()
        assert loading.result(60).me.id == 1
    assert dns.lookups == dict.fromkeys(RECORDS, 1)


def test_config_reload_makes_no_dns_lookups(tmp_path: Path):
    flags = Flags(cluster=write_file(tmp_path))
    with fake_dns(RECORDS) as dns:
        running = load_to_serve(flags)
        dns.lookups.clear()
        write_file(tmp_path, (1, 2, 3, 4, 5))
        config = load_again(flags, running)
        assert (config.me, len(config.nodes)) == (running.me, 5)
        write_file(tmp_path, (2, 3, 4))
        with pytest.raises(ConfigError, match="this is node 1, which is no longer listed"):
            load_again(flags, running)
    assert not dns.lookups
