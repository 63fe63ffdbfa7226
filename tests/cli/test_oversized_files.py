"""Every file that a command, a node or a client reads has a limit, which the refusal names."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from lockd.cli import main
from lockd.config import ConfigError, Flags
from lockd.config.load import load
from lockd_client import InvalidArgument, LockdClient
from lockd_client.distributed_lock.config import BadLockingConfig, read_config
from tests.support.ports import free_port

LIMIT = r"larger than the limit of \d+ MiB"


@pytest.fixture
def huge(tmp_path: Path) -> Path:
    """Returns a sparse file that exceeds every limit."""
    path = tmp_path / "dump.sql"
    with path.open("wb") as file:
        file.truncate(17 * 2**20)
    path.chmod(0o600)
    return path


@pytest.mark.parametrize(
    "command",
    [
        "serve --cluster {file}",
        "cron --check {file}",
        "handover bulk {file} --service {nobody}",
        "event submit a b --field genes@{file} --service {nobody}",
    ],
)
def test_command_refuses_an_oversized_file(huge: Path, command: str) -> None:
    result = CliRunner().invoke(main, command.format(file=huge, nobody=f"127.0.0.1:{free_port()}").split())
    assert isinstance(result.exception, SystemExit)
    assert "larger than the limit of" in result.stderr


@pytest.mark.parametrize(
    "setting",
    [
        "peer_secret_file: dump.sql",
        "tls: {ca: dump.sql, cert: absent.pem, key: absent.key}",
        "auth: {tokens: [{name: a, role: admin, file: dump.sql}]}",
    ],
)
def test_node_refuses_an_oversized_file_that_its_cluster_file_names(huge: Path, setting: str) -> None:
    cluster = huge.with_name("cluster.yml")
    cluster.write_text(f"nodes: [{{id: 1, host: 127.0.0.1}}, {{id: 2, host: 127.0.0.2}}]\n{setting}")
    with pytest.raises(ConfigError, match=LIMIT):
        load(Flags(cluster=cluster, id=1), {"HOME": str(huge.parent)})


def test_client_refuses_oversized_files(huge: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOCKD_CONFIG", str(huge))
    with pytest.raises(InvalidArgument, match=LIMIT):
        LockdClient()


@pytest.mark.parametrize("variable", ["LOCKD_TOKEN_FILE", "LOCKD_CACERT"])
def test_client_refuses_oversized_credentials(huge: Path, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    monkeypatch.setenv(variable, str(huge))
    with pytest.raises(InvalidArgument, match=LIMIT):
        LockdClient(endpoints=[f"127.0.0.1:{free_port()}"])


def test_distributed_lock_refuses_an_oversized_configuration(huge: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ISF_DISTRIBUTED_LOCK_CONFIG", str(huge))
    with pytest.raises(BadLockingConfig, match=LIMIT):
        read_config()
