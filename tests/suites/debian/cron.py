"""Runs the crontabs in examples/cron/ under Debian's cron and under `lockd cron`. It needs root on Debian.

It installs cron and lockd-client in a throwaway chroot, and configures that as the manual describes. Two users, who
stand for two hosts, then have system.crontab with a schedule of every minute. Three minutes must give three runs
and no mail. A third user's job fails, which shows that mail would be noticed.

Meanwhile, the two users run jobs.crontab with the command of the package's systemd unit.
"""

import argparse
import re
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.suites.debian.emulated import run
from tests.suites.debian.packaged import (
    SYSTEM,
    apt_install_inside,
    inside,
    job_host_files,
    job_host_script,
    new_chroot,
    newest_package,
    require,
    run_isolated,
    start_unit,
)
from tests.support.eventually import eventually
from tests.support.examples import EXAMPLES

USERS = ("alice", "bob")
FAILING_USER = "carol"
MINUTES = 3
PATIENCE_S = 600.0
LOCKD = Path(sys.executable).with_name("lockd")

HOSTS = "127.0.0.1 localhost db1 db2 db3\n"
CLUSTER = """\
nodes:
  - {id: 1, host: db1}
data_dir: data
tls: {ca: ca.crt, cert: node-1.crt, key: node-1.key}
auth:
  tokens:
    - {name: admin, role: admin, file: admin.token}
"""

PROGRAMS = {
    "usr/local/bin/pg_dump": (
        f'[ "$LOGNAME" != {FAILING_USER} ] || {{ echo disk full >&2; exit 1; }}\n'
        'sleep 2; echo rows; echo "$LOCKD_NAME $LOCKD_RUN_KEY" >>/tmp/runs'
    ),
    "usr/local/bin/rclone": 'rm "$2"',
    "usr/sbin/sendmail": 'cat >>"/tmp/mail-$(id -un)"',
}


def make_chroot(folder: Path) -> Path:
    """Returns a copy of the Debian system with cron and lockd-client installed, and no service running."""
    root = new_chroot(folder)
    (root / "etc/hosts").write_text(HOSTS)
    for name, script in PROGRAMS.items():
        (root / name).write_text(f"#!/bin/sh\n{script}\n")
        (root / name).chmod(0o755)
    apt_install_inside(root, newest_package("lockd-client"), "cron")
    inside(root, "install -m 666 /dev/null /tmp/runs")
    imports = inside(root, "PYTHONVERBOSE=1 lockd run --help 2>&1")
    assert not re.search(r"code object from /usr/lib/lockd/.*\.py$", imports, re.MULTILINE), "the bytecode is stale"
    return root


def add_users(root: Path, folder: Path) -> None:
    """Creates the users, lets them use the cluster, and installs their crontabs."""
    for name, content in job_host_files(folder).items():
        (root / name).write_bytes(content)
    files = (EXAMPLES / "cron" / "jobs.crontab", EXAMPLES / "cron" / "system.crontab")
    own, crontab = (each.read_text().replace("0 4 * * *", "* * * * *") for each in files)
    for user in (*USERS, FAILING_USER):
        (root / "crontab").write_text(crontab if user in USERS else crontab.replace("cron/backup", "cron/other"))
        inside(root, f"useradd --create-home {user}\n{job_host_script(user)}\ncrontab -u {user} /crontab")
        (root / f"etc/lockd/{user}.crontab").write_text(own.replace("cron/backup", "cron/own").replace("shop.", "own."))


def run_cron(root: Path) -> None:
    """Runs cron until it has started the users' jobs three times, and waits for those jobs to end."""
    sessions = root / "tmp/sessions"
    with (root / "etc/pam.d/cron").open("a") as pam:  # cron closes a job's session after it has sent any mail.
        pam.write("session optional pam_exec.so quiet log=/tmp/sessions /usr/bin/printenv PAM_TYPE PAM_USER\n")

    def have_all_ended() -> bool:
        log = sessions.read_text() if sessions.exists() else ""
        return all(log.count(f"close_session\n{user}\n") >= MINUTES for user in (*USERS, FAILING_USER))

    schedulers = [start_unit(root, "lockd-cron@.service", user) for user in USERS]
    with subprocess.Popen(["chroot", root, "env", "-i", "/usr/sbin/cron", "-f"]) as cron:
        try:
            eventually(have_all_ended, PATIENCE_S, every_s=1.0)
        finally:
            cron.terminate()
            for each in schedulers:
                each.terminate()
    for each in schedulers:
        sys.stdout.write(each.communicate(timeout=PATIENCE_S)[0])
        assert each.returncode == 0


def check(root: Path) -> None:
    lines = [line.split() for line in (root / "tmp/runs").read_text().splitlines()]
    runs, own = (Counter(key for name, key in lines if name == wanted) for wanted in ("cron/backup", "cron/own"))
    assert set(own.values()) == {1}, own
    assert len(own) >= MINUTES - 1, own  # The schedulers may start after cron's first minute has begun.
    mail = {file.name.removeprefix("mail-"): file.read_text() for file in (root / "tmp").glob("mail-*")}
    assert list(mail) == [FAILING_USER], mail
    assert mail[FAILING_USER].count("disk full") == MINUTES, mail
    assert list(runs.values()) == [1] * MINUTES, runs
    sys.stdout.write(f"try-cron: {len(USERS)} users, one run for each of {', '.join(runs)}, and no mail\n")


def try_it(folder: Path) -> None:
    run("ip", "link", "set", "lo", "up")
    root = make_chroot(folder)
    run("mount", "--bind", root / "etc/hosts", "/etc/hosts")
    cluster = folder / "cluster.yml"
    cluster.write_text(CLUSTER)
    run(LOCKD, "certs", "init", "--cluster", cluster)
    with subprocess.Popen([LOCKD, "serve", "--cluster", cluster, "--log-level", "warning"]) as node:
        try:
            run(LOCKD, "status", "--wait", "60", "--cluster", cluster)
            add_users(root, folder)
            run_cron(root)
        finally:
            node.terminate()
    check(root)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--isolated-in", type=Path, help=argparse.SUPPRESS)
    if folder := parser.parse_args().isolated_in:
        try_it(folder)
        return 0
    require(("debootstrap", "ip", "ssh-keygen", "unshare"), "debootstrap iproute2 openssh-client util-linux")
    SYSTEM.make()
    SYSTEM.fetch_needs_of(newest_package("lockd-client"))
    SYSTEM.inside("apt-get", "install", "-y", "-qq", "--download-only", "--no-install-recommends", "cron")
    with tempfile.TemporaryDirectory(prefix="lockd-cron-") as scratch:
        return run_isolated("tests.suites.debian.cron", "--isolated-in", scratch)


if __name__ == "__main__":
    sys.exit(main())
