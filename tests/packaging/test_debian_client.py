"""Runs the maintainer scripts of the Debian package lockd-client with the real dpkg, in a folder of the test."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT

pytestmark = [pytest.mark.external, pytest.mark.skipif(not shutil.which("dpkg"), reason="dpkg is not installed")]

DEBIAN = ROOT / "packaging" / "debian"
TEMPLATE = (DEBIAN / "client.toml").read_text()
CONTROL = "Package: lockd-client\nVersion: {}\nArchitecture: all\nMaintainer: test\nDescription: test\n"


class Host:
    """A root directory with its own database of packages."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._root = folder / "root"
        self.settings = self._root / "etc/lockd/client.toml"
        (self._root / "var/lib/dpkg").mkdir(parents=True)

    def dpkg(self, *arguments: str | Path) -> None:
        options = [f"--root={self._root}", f"--log={self._folder}/log", "--force-script-chrootless,not-root"]
        environment = {"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"}
        subprocess.run(["dpkg", *options, *arguments], env=environment, check=True)
        assert [each.name for each in (self._root / "var/lib").iterdir()] == ["dpkg"]

    def install(self, version: int) -> None:
        """Installs a package that has only the template of client.toml and the maintainer scripts."""
        files = self._folder / f"package-{version}"
        for folder in ("DEBIAN", "etc/lockd", "usr/share/lockd"):
            (files / folder).mkdir(parents=True, exist_ok=True)
        (files / "DEBIAN").chmod(0o755)
        (files / "DEBIAN/control").write_text(CONTROL.format(version))
        (files / "usr/share/lockd/client.toml").write_text(TEMPLATE)
        for name in ("preinst", "postinst", "prerm", "postrm"):
            shutil.copyfile(DEBIAN / f"lockd-client.{name}", files / "DEBIAN" / name).chmod(0o755)
        subprocess.run(["dpkg-deb", "--root-owner-group", "-Znone", "--build", files], check=True)
        self.dpkg("--install", f"{files}.deb")


@pytest.fixture
def host(tmp_path: Path) -> Host:
    host = Host(tmp_path)
    host.install(1)
    assert host.settings.read_text() == TEMPLATE
    return host


@pytest.mark.parametrize("version", [1, 2])
def test_upgrade_or_reinstallation_does_not_bring_back_a_deleted_client_toml(host: Host, version: int) -> None:
    host.settings.unlink()
    host.install(version)
    assert not host.settings.exists()


def test_unedited_client_toml_is_removed_with_the_package_and_returns_with_it(host: Host) -> None:
    host.dpkg("--remove", "lockd-client")
    assert not host.settings.exists()
    host.install(2)
    assert host.settings.read_text() == TEMPLATE


def test_edited_client_toml_stays_until_the_package_is_purged(host: Host) -> None:
    host.settings.write_text("edited")
    host.install(2)
    host.dpkg("--remove", "lockd-client")
    host.install(3)
    assert host.settings.read_text() == "edited"
    host.dpkg("--purge", "lockd-client")
    assert not host.settings.exists()
