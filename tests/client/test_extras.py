"""Checks that the error for a missing optional dependency names a pip command that works."""

import importlib
import shlex
import sys
import sysconfig
from pathlib import Path

import pytest

from lockd_client._config.extras import install

REQUIREMENTS = """\
Requires-Dist: protobuf>=4.25
Requires-Dist: redis>=4.2; extra == 'redis'
Requires-Dist: psycopg[binary]>=3; extra == 'fence'
Requires-Dist: sqlalchemy>=2 ; extra == "fence"
"""


@pytest.mark.parametrize("installed", [["lockd"], ["lockd_client"], ["lockd", "lockd_client"]])
def test_install_hint_names_the_running_python_and_only_the_packages_of_the_extra(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, installed: list[str]
) -> None:
    for name in installed:
        folder = tmp_path / f"{name}-1.0.dist-info"
        folder.mkdir()
        (folder / "METADATA").write_text(f"Name: {name}\nVersion: 1.0\n{REQUIREMENTS}")
    monkeypatch.setattr("sys.path", [str(tmp_path), sysconfig.get_path("stdlib")])
    expected = [sys.executable, "-m", "pip", "install", "psycopg[binary]>=3", "sqlalchemy>=2"]
    assert shlex.split(install("fence")) == expected


def test_install_hint_names_the_extra_if_lockd_has_no_metadata(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.path", [])
    assert install("fence") == "install the packages that lockd's pyproject.toml lists for the extra 'fence'"


@pytest.mark.parametrize("service", ["lockd", "lockapi", "handover", "event"])
def test_importing_the_stubs_without_grpcio_names_the_extra(monkeypatch: pytest.MonkeyPatch, service: str) -> None:
    stubs = f"lockd_client.proto.{service}_pb2_grpc"
    monkeypatch.setitem(sys.modules, "grpc", None)
    monkeypatch.delitem(sys.modules, stubs, raising=False)
    with pytest.raises(ImportError, match="The stubs need lockd-client's extra 'grpc': "):
        importlib.import_module(stubs)
