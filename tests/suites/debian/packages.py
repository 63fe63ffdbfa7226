"""Tests the Debian packages under a real systemd. Run it with `make suite NAME=debian-packages`, as root on Debian.

It boots three emulated machines and installs lockd on each. Two upgrade a release's package, and the third shuts down
under a running job. They form a cluster with TLS and access tokens as the manual describes. While clients take locks, a
node then hangs, apt upgrades each node in turn, one host reboots, another loses power, and one is rolled back. The
first host is set up anew. The third changes to lockd-client, and runs the manual's systemd units and its scheduled
backup. Finally both packages are removed and purged, and the newest release's lockd-client is upgraded.
"""

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.suites.debian.emulated import NEEDS, PACKAGES, Host, hosts, names, run
from tests.suites.debian.packaged import (
    SYSTEM,
    UPGRADED,
    clients_at_work,
    job_host_files,
    job_host_script,
    newest_package,
    next_version,
    released_package,
    require,
    run_isolated,
)
from tests.support.eventually import eventually
from tests.support.examples import blocks, section

COUNT = 3
EXPOSURE = 2.0
"""The highest score that `systemd-analyze security` may give the service, out of 10. Most Debian services score 9.6."""

EMULATED_TIMEOUT_S = 300.0
PATIENT = f"--timeout {EMULATED_TIMEOUT_S:g}"
"""An emulated host can take longer than the default timeout to answer a call."""

APT = "DEBIAN_FRONTEND=noninteractive apt-get install -y -qq"

CLUSTER = """\
nodes:
  - {id: 1, host: db1, http_port: 2081, listen: 0.0.0.0, peer_listen: 0.0.0.0}
  - {id: 2, host: db2, http_port: 2081, listen: 0.0.0.0, peer_listen: 0.0.0.0}
  - {id: 3, host: db3, http_port: 2081, listen: 0.0.0.0, peer_listen: 0.0.0.0}

data_dir: /var/lib/lockd
peer_secret_file: peer.secret
heartbeat_ms: 1000  # emulated hosts are some ten times as slow
election_timeout_min_ms: 4000
election_timeout_max_ms: 10000

tls:
  ca: ca.crt
  cert: node-{id}.crt
  key: node-{id}.key

auth:
  tokens:
    - {name: admin, role: admin, file: admin.token}
"""

IN_FORCE = {"NoNewPrivs": "1", "Seccomp": "2", "CapBnd": "0000000000000000"}
"""The restrictions that /proc/PID/status must show for the node's process."""

COUNTS_SIGTERM = """\
#!/bin/sh
trap 'echo TERM >>"$log"; exec 2>/dev/null; ended=1' TERM
log=/tmp/${0##*/}.log
echo started >"$log"
until [ "$ended" ]; do sleep 1; done
sleep 2
exit 143
"""
"""A program that logs each SIGTERM, and takes a while to stop after the first."""

OUTLASTS_SHUTDOWN = """\
# lockd: cron/slow --ttl 5m
* * * * *  echo started >>/root/slow.log; while systemctl is-active -q lockd-cron@root; do sleep 1; done; sleep 20
"""
"""A crontab whose job goes on for a while after its scheduler was told to stop."""

SCHEDULER = "lockd-cron@root"
BACKUPS = ("operations/backup.md", "Schedule backups")


def report(what: str) -> None:
    sys.stdout.write(f"{time.strftime('%T')} {what}\n")
    sys.stdout.flush()


def on_each(hosts: list[Host], do: Callable[[Host], object]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(do, hosts))


def lockd(*arguments: str, folder: Path) -> str:
    """Runs `lockd` on this machine, from which the hosts are administered."""
    return run(Path(sys.executable).with_name("lockd"), *arguments, "--cluster", folder / "cluster.yml")


def apt_install(host: Host, package: Path) -> None:
    host.run("cat >package.deb", package.read_bytes())
    host.run(f"{APT} ./package.deb")


def install(hosts: list[Host], package: Path) -> None:
    """Installs the package on each host, and holds the newest release's machine version, so that one can roll back."""
    on_each(hosts[: len(UPGRADED)], lambda host: apt_install(host, released_package(commit=UPGRADED[host.number - 1])))
    held = version_in_force(hosts[0])

    def install_on(host: Host) -> None:
        host.run(f"echo LOCKD_MAX_MACHINE_VERSION={held} >>/etc/default/lockd")
        if host.number <= len(UPGRADED):
            upgrade_release(host, package, held)
        else:
            apt_install(host, package)
            shut_down_under_job(host)
        assert host.run(f"lockd run demo {PATIENT} -- sh -c 'echo $LOCKD_NAME'") == "demo\n"

    on_each(hosts, install_on)
    report(f"installed on {len(hosts)} hosts, and a lock taken on each")


def upgrade_release(host: Host, package: Path, held: int) -> None:
    """Upgrades a release's package, whose node must keep running with its locks, records and settings."""
    token = host.run(f"lockd lock kept {PATIENT} --ttl 0").strip()
    assert host.run(f"lockd run job {PATIENT} --once key -- echo ran") == "ran\n"
    host.run("echo '# edited' >>/etc/lockd/cluster.yml")
    old, before = host.run("lockd --version").strip(), main_process(host)
    apt_install(host, package)
    assert state(host) == "active"
    assert main_process(host) != before
    assert "(commit " in host.run("lockd --version")
    host.run("systemctl is-enabled lockd && grep -q '# edited' /etc/lockd/cluster.yml")
    assert host.run(f"lockd run job {PATIENT} --once key -- echo ran") == ""
    host.run(f"lockd unlock kept {PATIENT} --token {token}")
    host.run(f"grep -qxz LOCKD_MAX_MACHINE_VERSION={held} /proc/{main_process(host)}/environ")
    assert version_in_force(host) == held
    report(f"upgraded from {old}: the node kept its lock, its record, its cluster.yml and machine version {held}")


def version_in_force(host: Host) -> int:
    (status,) = json.loads(host.run(f"lockd status {PATIENT} -o json"))
    return int(status["version_in_force"])


def shut_down_under_job(host: Host) -> None:
    """Reboots the host of a single node, which must outlive a running job so that its success is recorded."""
    host.run(f"cat >/etc/lockd/root.crontab && systemctl start {SCHEDULER}", OUTLASTS_SHUTDOWN.encode())
    wait_for_output(host, "/root/slow.log", SCHEDULER)
    boot = host.wait_until_up()
    reboot(host)
    host.wait_until_up(boot)
    eventually(lambda: state(host) == "active", EMULATED_TIMEOUT_S, every_s=1.0)
    _, *records = host.run(f"lockd runs list cron/slow {PATIENT}").splitlines()
    assert ["succeeded" in record for record in records] == [True], (records, host.run(f"journalctl -u {SCHEDULER}"))
    host.run(f"lockd run cron/slow {PATIENT} --wait 0 -- true")
    report(f"{host.name} shut down under a running job, which finished, was recorded and released its lock")


def wait_for_output(host: Host, file: str, unit: str) -> None:
    host.run(f"timeout {EMULATED_TIMEOUT_S} sh -c 'until [ -s {file} ]; do sleep 1; done' || ! journalctl -u {unit}")


def check_service(host: Host) -> None:
    """Checks that the unit's restrictions are in force, and that systemd understands every line of it."""
    status = host.run("cat /proc/$(systemctl show -P MainPID lockd)/status")
    fields = dict(line.split(":\t", 1) for line in status.splitlines())
    assert {name: fields[name] for name in IN_FORCE} == IN_FORCE
    complaints = host.run("systemd-analyze verify --man=no lockd.service 2>&1; journalctl -q -b -u lockd -p warning")
    assert "lockd" not in complaints, complaints
    overall = host.run("systemd-analyze security --no-pager lockd").strip().splitlines()[-1]
    assert float(overall.split(":")[1].split()[0]) < EXPOSURE, overall
    report(overall.strip(" →"))


def join(hosts: list[Host], folder: Path) -> None:
    """Forms a cluster as the manual describes: node 1 keeps its locks, and the others are added as members."""
    (folder / "cluster.yml").write_text(CLUSTER)
    lockd("certs", "init", folder=folder)
    for host in hosts:
        copy_node_files(host, folder)
        host.run("systemctl restart --no-block lockd")
    eventually(lambda: state(hosts[0]) == "active", EMULATED_TIMEOUT_S, every_s=1.0)
    assert state(hosts[1]) == "activating"
    lockd("member", "add", "2", "3", folder=folder)
    on_each(hosts, lambda host: eventually(lambda: state(host) == "active", EMULATED_TIMEOUT_S, every_s=1.0))
    report(lockd("status", folder=folder).strip())


def copy_node_files(host: Host, folder: Path) -> None:
    files = f"cluster.yml ca.crt node-{host.number}.crt node-{host.number}.key peer.secret admin.token"
    packed = subprocess.check_output(["tar", "-C", folder, "-c", *files.split()])
    host.run(f"cd /etc/lockd && tar -x && chown lockd {files}", packed)


def replace_first_host(host: Host, package: Path, folder: Path) -> None:
    """Installs node 1 anew, and follows the runbook so that it rejoins instead of staying a cluster of its own."""
    host.run("apt-get purge -y -qq lockd && rm -r /etc/lockd")
    apt_install(host, package)
    (discard_node,) = blocks("runbooks.md", "One host is lost", "sh")
    host.run(discard_node)
    copy_node_files(host, folder)
    host.run("systemctl daemon-reload && systemctl enable --now --no-block lockd")
    lockd("status", "--wait", "300", folder=folder)
    report(f"{host.name} was replaced, and rejoined")


def state(host: Host, unit: str = "lockd") -> str:
    return host.run(f"systemctl is-active {unit} || true").strip()


def hang(host: Host, folder: Path) -> None:
    before = main_process(host)
    host.run(f"kill -STOP {before}")
    eventually(lambda: main_process(host) not in (before, "0"), EMULATED_TIMEOUT_S, every_s=1.0)
    lockd("status", "--wait", "300", folder=folder)
    assert "watchdog" in host.run("journalctl -b -u lockd").lower()
    report(f"{host.name} hung, and systemd started it again")


def main_process(host: Host) -> str:
    return host.run("systemctl show -P MainPID lockd").strip()


def upgrade(hosts: list[Host], package: Path, folder: Path) -> None:
    for host in hosts:
        before = main_process(host)
        apt_install(host, package)
        assert main_process(host) != before
        assert "+next" in host.run("dpkg-query --show lockd")
        lockd("status", "--wait", "300", folder=folder)


def roll_back(host: Host, folder: Path) -> None:
    """Returns a node to the newest release with the manual's command."""
    (command,) = re.findall(r"\| roll back \| `(.+)`", section("operations/upgrading.md", "Other installations"))
    before = main_process(host)
    version = host.run("lockd --version")
    host.run("cat >lockd_OLD_amd64.deb", released_package().read_bytes())
    host.run(command, b"y\n")
    assert main_process(host) != before
    assert host.run("lockd --version") != version
    lockd("status", "--wait", "300", folder=folder)


def restart(host: Host, folder: Path, *, by: Callable[[], object]) -> None:
    boot = host.wait_until_up()
    by()
    host.wait_until_up(boot)
    lockd("status", "--wait", "300", folder=folder)


def reboot(host: Host) -> None:
    host.run("systemctl reboot --no-block")


def lose_power(host: Host) -> None:
    host.cut_power()
    host.switch_on()


def start_idle_scheduler(host: Host) -> None:
    host.run("cat >/etc/lockd/root.crontab", b"# lockd: cron/idle\n@yearly true\n")
    host.run(f"systemctl enable --now {SCHEDULER}")


def change_to_client(host: Host, folder: Path) -> None:
    """Replaces a host's node with lockd-client, and configures it as the manual describes."""
    start_idle_scheduler(host)
    apt_install(host, newest_package("lockd-client"))
    assert state(host) != "active"
    assert state(host, SCHEDULER) in ("active", "activating")  # It keeps restarting until client.toml has endpoints.
    host.run(f"systemctl disable --now {SCHEDULER}")
    host.run("test -d /var/lib/lockd && apt-get purge -y -qq lockd && useradd alice && useradd bob")
    assert not host.run("ss -Hltn sport = 2080; find /lib/systemd/system/ -name 'lockd*' ! -name lockd-cron@.service")
    job = f"lockd run demo {PATIENT} -- id -un 2>&1"
    assert "/etc/lockd/client.toml: endpoints must not be empty" in host.run(f"! runuser -u alice -- {job}")
    for name, content in job_host_files(folder).items():
        host.run(f"cat >{name}", content)
    host.run(job_host_script("alice"))
    assert host.run(f"runuser -u alice -- {job}") == "alice\n"
    assert "cron.token: Permission denied" in host.run(f"! runuser -u bob -- {job}")
    report(f"{host.name} changed to lockd-client: it has no node, and an ordinary user takes locks from the cluster")


def check_recipes(host: Host) -> None:
    """Starts and stops the manual's services. Each program must get one SIGTERM, and no unit may fail."""
    for unit in blocks("jobs/schedules.md", "", "ini") + blocks("locks/recipes.md", "", "ini"):
        # The long election timeout of this cluster raises its shortest TTL to 20 seconds.
        host.run(f"cat >{unit.splitlines()[0].removeprefix('# ')}", unit.replace("--ttl 10", "--ttl 30").encode())
    host.run("systemctl daemon-reload && systemctl enable --now report.timer")
    for name in ("report", "scheduler"):
        host.run(f"cat >/usr/local/bin/{name} && chmod +x /usr/local/bin/{name}", COUNTS_SIGTERM.encode())
        host.run(f"systemctl start --no-block {name}")
        wait_for_output(host, f"/tmp/{name}.log", name)
        host.run(f"systemctl stop {name}")
        outcome = host.run(f"cat /tmp/{name}.log; systemctl show -P ActiveState {name}").split()
        assert outcome == ["started", "TERM", "inactive"], (outcome, host.run(f"journalctl -u {name}"))
    report("the manual's units stop with one SIGTERM, and do not fail")


def schedule_backups(host: Host, folder: Path) -> None:
    (crontab,) = blocks(*BACKUPS, "crontab")
    (script,) = blocks(*BACKUPS, "sh")
    host.run("cat >/etc/lockd/root.crontab", crontab.encode())
    host.run("cat >admin.token", (folder / "admin.token").read_bytes())
    host.run(f"set -e\n{script}")
    report(host.run("lockd restore --check $(ls /backups/* | head -1)").strip())
    host.run(f"systemctl restart {SCHEDULER}")
    assert state(host, SCHEDULER) == "active"


def remove_client(host: Host) -> None:
    host.run("apt-get remove -y -qq lockd-client && grep -q db1 /etc/lockd/client.toml")
    assert state(host, SCHEDULER) == "inactive"
    host.run(f"rm /etc/systemd/system/multi-user.target.wants/{SCHEDULER}.service")
    host.run("apt-get purge -y -qq lockd-client")
    left = host.run("ls -d /etc/lockd/client.toml /usr/bin/lockd /usr/lib/lockd 2>/dev/null || true")
    assert not left, left


def upgrade_released_client(host: Host) -> None:
    """Upgrades the newest release's lockd-client on a host whose client.toml was deleted, which must stay deleted."""
    apt_install(host, released_package("lockd-client"))
    host.run("rm /etc/lockd/client.toml")
    apt_install(host, newest_package("lockd-client"))
    assert "(commit " in host.run("lockd --version")
    host.run("test ! -e /etc/lockd/client.toml && apt-get purge -y -qq lockd-client")
    report("upgraded lockd-client: a deleted client.toml did not come back")


def remove(host: Host) -> None:
    start_idle_scheduler(host)
    host.run("apt-get remove -y -qq lockd && test -d /var/lib/lockd && ! systemctl is-active -q lockd")
    assert state(host, SCHEDULER) == "inactive"
    host.run("apt-get purge -y -qq lockd")
    left = host.run("ls -d /var/lib/lockd /etc/default/lockd /usr/lib/lockd 2>/dev/null || true")
    assert not left, left
    report("removed and purged: nothing is left")


def live_through(hosts: list[Host], next_package: Path, folder: Path) -> None:
    """Puts the hosts through a hang, an upgrade, a reboot, a power cut and a rollback, while clients take locks."""
    first, second, third = hosts
    client = {
        "endpoints": [f"{host.name}:2080" for host in hosts],
        "cacert": folder / "ca.crt",
        "token_file": folder / "admin.token",
        "timeout": 30,  # An election in this cluster can take as long as the default.
    }
    events: dict[str, Callable[[], object]] = {
        f"{first.name} hung": lambda: hang(first, folder),
        "each node was upgraded": lambda: upgrade(hosts, next_package, folder),
        f"{second.name} rebooted": lambda: restart(second, folder, by=lambda: reboot(second)),
        f"{third.name} lost its power": lambda: restart(third, folder, by=lambda: lose_power(third)),
        f"{second.name} was rolled back": lambda: roll_back(second, folder),
    }
    for what, happen in events.items():
        with clients_at_work(**client) as load:
            happen()
        report(
            f"{what}: {load.rounds.total()} locks, {len(load.failures)} failed; longest: {load.take_longest_rounds()}"
        )
        if load.failures:
            for host in hosts:
                report(host.run("journalctl -u lockd -n 200 --no-pager"))
        assert not load.failures, load.failures


def try_it(package: Path, folder: Path) -> None:
    upgraded = next_version(package, folder)
    hosts_file = folder / "hosts"
    hosts_file.write_text(names(COUNT))
    run("mount", "--bind", hosts_file, "/etc/hosts")
    with hosts(COUNT, SYSTEM, folder) as found:
        install(found, package)
        check_service(found[0])
        join(found, folder)
        live_through(found, upgraded, folder)
        replace_first_host(found[0], package, folder)
        change_to_client(found[-1], folder)
        check_recipes(found[-1])
        schedule_backups(found[-1], folder)
        with ThreadPoolExecutor() as pool:
            removal = pool.submit(remove, found[0])
            remove_client(found[-1])
            upgrade_released_client(found[-1])
            removal.result()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("package", type=Path, nargs="?", help="default: the newest in dist/")
    parser.add_argument("--apart", action="store_true", help=argparse.SUPPRESS)  # already on a network of its own
    options = parser.parse_args()
    package = (options.package or newest_package("lockd")).resolve()
    if options.apart:
        with tempfile.TemporaryDirectory(prefix="lockd-hosts-") as folder:
            try_it(package, Path(folder))
        return 0
    require(NEEDS, PACKAGES)
    SYSTEM.make()
    released = [released_package(commit=commit) for commit in UPGRADED]
    for each in (*released, released_package("lockd-client"), package):
        SYSTEM.fetch_needs_of(each)
    return run_isolated("tests.suites.debian.packages", "--apart", package)


if __name__ == "__main__":
    sys.exit(main())
