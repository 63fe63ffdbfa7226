"""Runs the maintainer scripts of the Debian packages with the real dpkg, in a folder of the test."""

import os
import re
import shutil
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

from tests.compatibility.released import NoHistory, unpack
from tests.conventions.sources import ROOT
from tests.suites.debian.packaged import UPGRADED

pytestmark = [pytest.mark.external, pytest.mark.skipif(not shutil.which("dpkg"), reason="dpkg is not installed")]

DEBIAN = ROOT / "packaging" / "debian"
TEMPLATE = (DEBIAN / "client.toml").read_text()
CONTROL = "Package: {}\nVersion: {}\nArchitecture: all\nMaintainer: test\nDescription: test\n"
PACKAGES = ["lockd", "lockd-client"]

CONFFILES = {"etc/lockd/cluster.yml": "0a595e58a2748fec35651030db9d8a5201a488e2c0fcab537d92c416481d6d2a"}
"""The SHA-256 of each released conffile. If one changes, dpkg stops the upgrade of every host that has edited it."""


def contents(package: str, debian: Path = DEBIAN) -> dict[str, Path]:
    """Returns the files that debhelper takes from the Debian folder, by their paths in the package."""
    files = {f"DEBIAN/{name}": debian / f"{package}.{name}" for name in ("preinst", "postinst", "prerm", "postrm")}
    files[f"etc/default/{package}"] = debian / f"{package}.default"
    for name, folder in re.findall(r"(?m)^debian/(\S+) /?(\S+)$", (debian / f"{package}.install").read_text()):
        files[f"{folder}/{name}"] = debian / name
    return {path: source for path, source in files.items() if source.exists()}


class Host:
    """A root directory with its own database of packages."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._root = folder / "root"
        self.settings = self._root / "etc/lockd/client.toml"
        self.cluster = self._root / "etc/lockd/cluster.yml"
        self.defaults = self._root / "etc/default/lockd"
        (self._root / "var/lib/dpkg").mkdir(parents=True)

    def dpkg(self, *arguments: str | Path) -> None:
        """Runs dpkg, which fails if it has a question."""
        options = [f"--root={self._root}", f"--log={self._folder}/log", "--force-script-chrootless,not-root"]
        options.append("--refuse-confold,confnew,confdef")  # This machine's settings may answer questions.
        environment = {"PATH": f"{self._folder}:{os.environ['PATH']}:/usr/sbin:/sbin"}
        subprocess.run(["dpkg", *options, *arguments], env=environment, stdin=subprocess.DEVNULL, check=True)
        assert [each.name for each in (self._root / "var/lib").iterdir()] == ["dpkg"]

    def install(self, version: int, package: str = "lockd-client", debian: Path = DEBIAN) -> None:
        """Installs a package that has only the files of the Debian folder."""
        files = self._folder / f"{package}-{version}"
        (files / "etc/lockd").mkdir(parents=True, exist_ok=True)
        sources = contents(package, debian)
        for path, source in sources.items():
            (files / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, files / path)
        for each in (files / "DEBIAN", *files.glob("DEBIAN/p*")):
            each.chmod(0o755)
        (files / "DEBIAN/control").write_text(CONTROL.format(package, version))
        (files / "DEBIAN/conffiles").write_text("".join(f"/{path}\n" for path in sources if path.startswith("etc/")))
        subprocess.run(["dpkg-deb", "--root-owner-group", "-Znone", "--build", files], check=True)
        self.dpkg("--install", f"{files}.deb")

    def fake_systemd(self, running: str) -> Path:
        """Pretends that systemd runs this unit, and returns a file that lists the requests to start or stop units."""
        (self._root / "run/systemd/system").mkdir(parents=True)
        requests = self._folder / "requests"
        programs = {"systemctl": f"echo {running} loaded active", "deb-systemd-invoke": f'echo "$*" >>"{requests}"'}
        for name, script in programs.items():
            (self._folder / name).write_text(f"#!/bin/sh\n{script}\n")
            (self._folder / name).chmod(0o755)
        return requests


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


def test_conffiles_are_the_same_as_in_earlier_releases() -> None:
    files = contents("lockd") | contents("lockd-client")
    hashes = {path: sha256(file.read_bytes()).hexdigest() for path, file in files.items() if path.startswith("etc/")}
    assert hashes == CONFFILES


@pytest.mark.parametrize("commit", UPGRADED)
def test_upgrade_and_rollback_ask_nothing_and_keep_the_version_hold(commit: str, tmp_path: Path) -> None:
    try:
        released = unpack(commit, tmp_path, "packaging/debian") / "packaging/debian"
    except NoHistory as error:
        pytest.skip(str(error))
    host = Host(tmp_path)
    host.install(1, "lockd", released)
    host.defaults.write_text("LOCKD_MAX_MACHINE_VERSION=11")
    host.cluster.write_text("edited")
    for version, debian in (2, DEBIAN), (3, DEBIAN), (1, released):
        host.install(version, "lockd", debian)
        assert host.defaults.read_text() == "LOCKD_MAX_MACHINE_VERSION=11"
        assert host.cluster.read_text() == "edited"


def test_service_settings_are_created_once_and_stay_until_the_package_is_purged(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.install(1, "lockd")
    assert "#LOCKD_ID=" in host.defaults.read_text()
    host.defaults.write_text("edited")
    host.dpkg("--remove", "lockd")
    host.install(2, "lockd")
    assert host.defaults.read_text() == "edited"
    host.dpkg("--purge", "lockd")
    assert not host.defaults.exists()


@pytest.mark.parametrize(("package", "other"), [PACKAGES, PACKAGES[::-1]])
def test_schedulers_stop_with_a_removed_package_and_start_with_the_next(package, other, tmp_path: Path) -> None:
    host = Host(tmp_path)
    requests = host.fake_systemd("lockd-cron@ann.service")
    host.install(1, package)
    host.install(2, package)
    assert not requests.exists()
    host.dpkg("--remove", package)
    assert requests.read_text() == "stop lockd-cron@ann.service\n"
    host.install(2, other)
    host.install(3, other)
    assert requests.read_text() == "stop lockd-cron@ann.service\nstart lockd-cron@ann.service\n"
