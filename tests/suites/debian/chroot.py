"""Upgrades a release's Debian package with apt, and tries the Python of the new one. It needs root on Debian.

This happens in a throwaway chroot, from which the system's Python is removed unless the new package needs it. No
systemd runs there, so the suite runs the command of the node's unit itself.
"""

import argparse
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

from tests.suites.debian.emulated import run
from tests.suites.debian.packaged import (
    ROOT,
    SYSTEM,
    apt_install_inside,
    inside,
    new_chroot,
    newest_package,
    released_package,
    require,
    run_isolated,
    start_unit,
)
from tests.support.certificates import CertificateAuthority
from tests.support.eventually import eventually

PATIENCE_S = 600.0
PYTHON = "/usr/lib/lockd/bin/python3"
SETTINGS = ("etc/lockd/cluster.yml", "etc/default/lockd")

HTTPS_CLIENT = """
import http.server, ssl, threading, urllib.error, urllib.request

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/pki/node-1.crt", "/pki/node-1.key")
server = http.server.HTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler)
server.socket = context.wrap_socket(server.socket, server_side=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
try:
    print(urllib.request.urlopen(f"https://127.0.0.1:{server.server_port}/").status)
except urllib.error.URLError as error:
    print(error.reason.reason)
"""

LONG_C_CALL = """
import ctypes
from lockd_client import LockdClient

with LockdClient() as client, client.lock("busy", ttl=5) as lock:
    ctypes.PyDLL(None).sleep(15)  # This keeps the GIL.
    lock.check()
"""


def report(what: str) -> None:
    sys.stdout.write(f"debian-chroot: {what}\n")
    sys.stdout.flush()


@contextmanager
def running(root: Path, unit: str, user: str) -> Iterator[None]:
    with start_unit(root, unit, user) as process:
        try:
            yield
        finally:
            process.terminate()
            process.communicate(timeout=PATIENCE_S)
    assert process.returncode == 0, f"{unit} ended with {process.returncode}"


@contextmanager
def node(root: Path) -> Iterator[None]:
    inside(root, "install -d -o lockd -m 700 /var/lib/lockd")
    with running(root, "lockd.service", "lockd"):
        inside(root, f"lockd status --wait {PATIENCE_S:g}")
        yield


def python(root: Path, program: str) -> str:
    (root / "program.py").write_text(program)
    return inside(root, f"{PYTHON} /program.py").strip()


def upgrade(root: Path) -> None:
    """Installs the new package over a release's, whose lock, run record and settings must survive."""
    apt_install_inside(root, released_package())
    old = inside(root, "lockd --version").strip()
    with node(root):
        token = inside(root, "lockd lock kept --ttl 0").strip()
        assert inside(root, "lockd run job --once key -- echo ran") == "ran\n"
    inside(root, f"for file in {' '.join(SETTINGS)}; do echo '# edited' >>/$file; done")
    settings = [(root / each).read_text() for each in SETTINGS]

    apt_install_inside(root, newest_package("lockd"))
    inside(root, "apt-mark auto '^(lib)?python3' && apt-get autoremove -y -qq -o APT::AutoRemove::SuggestsImportant=0")
    if (root / "usr/lib/lockd/python").exists():
        assert not list(root.glob("usr/bin/python*"))
    assert [(root / each).read_text() for each in SETTINGS] == settings
    with node(root):
        assert inside(root, "lockd run job --once key -- echo ran") == ""
        inside(root, f"lockd unlock kept --token {token}")
    report(f"{old} became {inside(root, 'lockd --version').strip()}, and kept its data and settings")


def check_paths(root: Path) -> None:
    """Checks that no file names the checkout, the folder of the build, or the Python that ran it."""
    folders = {str(ROOT), f"{tempfile.gettempdir()}/lockd-deb-", sys.base_prefix, os.path.realpath(sys.base_prefix)}
    named = re.compile(b"|".join(re.escape(os.fsencode(each)) for each in folders - {"/usr", "/usr/local"}))
    for file in (root / "usr/lib/lockd").rglob("*"):
        if file.is_symlink() or file.is_file():
            assert not named.search(os.fsencode(file.readlink()) if file.is_symlink() else file.read_bytes()), file
    report("no file names a folder of the machine that built it")


def check_certificates(root: Path) -> None:
    authority = CertificateAuthority(root / "pki")
    authority.node(1)
    assert python(root, HTTPS_CLIENT) == "CERTIFICATE_VERIFY_FAILED"
    shutil.copy(authority.ca, root / "usr/local/share/ca-certificates")
    inside(root, "update-ca-certificates")
    assert python(root, HTTPS_CLIENT) == "200"
    report("a certificate is trusted once the system has its CA, and not before")


def check_scheduler(root: Path) -> None:
    """Runs a job in a time zone that only this system has, during hours that are not the present ones in UTC."""
    shutil.copy(root / "usr/share/zoneinfo/Asia/Tokyo", root / "usr/share/zoneinfo/Asia/Elsewhere")
    hour = datetime.now(ZoneInfo("Asia/Tokyo")).hour
    crontab = f"CRON_TZ=Asia/Elsewhere\n# lockd: cron/zone\n* {hour},{(hour + 1) % 24} * * * touch /tmp/ran\n"
    (root / "etc/lockd/alice.crontab").write_text(crontab)
    inside(root, "useradd --create-home alice")
    with running(root, "lockd-cron@.service", "alice"):
        eventually((root / "tmp/ran").exists, PATIENCE_S, every_s=1.0)
    report("the scheduler ran a job in a time zone of the system")


def try_it(folder: Path) -> None:
    run("ip", "link", "set", "lo", "up")
    root = new_chroot(folder)
    upgrade(root)
    check_paths(root)
    check_certificates(root)
    with node(root):
        check_scheduler(root)
        python(root, LONG_C_CALL)
        report("a C call kept its lock for three TTLs")
    inside(root, "apt-get purge -y -qq lockd && test ! -e /usr/lib/lockd")
    report("purging removed all of /usr/lib/lockd")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--isolated-in", type=Path, help=argparse.SUPPRESS)
    if folder := parser.parse_args().isolated_in:
        try_it(folder)
        return 0
    require(("debootstrap", "ip", "ssh-keygen", "unshare"), "debootstrap iproute2 openssh-client util-linux")
    SYSTEM.make()
    for package in (released_package(), newest_package("lockd")):
        SYSTEM.fetch_needs_of(package)
    with tempfile.TemporaryDirectory(prefix="lockd-chroot-") as scratch:
        return run_isolated("tests.suites.debian.chroot", "--isolated-in", scratch)


if __name__ == "__main__":
    sys.exit(main())
