"""Checks that the error for a missing optional dependency names a pip command that works."""

from pathlib import Path

import pytest

from lockd_client._config.extras import install


@pytest.mark.parametrize(
    ("installed", "named"),
    [(["lockd"], "lockd"), (["lockd_client"], "lockd-client"), (["lockd", "lockd_client"], "lockd-client")],
)
def test_pip_install_hint_names_lockd_or_lockd_client_depending_on_which_is_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, installed: list[str], named: str
) -> None:
    for name in installed:
        folder = tmp_path / f"{name}-1.0.dist-info"
        folder.mkdir()
        (folder / "METADATA").write_text(f"Name: {name}\nVersion: 1.0\n")
    monkeypatch.setattr("sys.path", [str(tmp_path)])
    assert install("fence") == f"pip install '{named}[fence]'"
