"""Follows the transcripts of the runbooks, the security guide and the upgrade guide on emulated machines.

    python -m tests.docs.runbooks.run [--rewrite] [--rotations N] [SCENARIO...]

Each scenario runs in namespaces of its own, so it changes nothing on the real machine, and leaves no process behind.
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from pathlib import Path

from lockd.machine.constants import VERSION
from tests.compatibility.released import NEWEST, as_released, unpack_code
from tests.conventions.sources import ROOT
from tests.docs.runbooks.machines import CURRENT, Machines, shell
from tests.docs.runbooks.transcripts import Page
from tests.suites.faults.network import INIT, OWN_NETWORK
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import DOCS, blocks

LOCKD = [sys.executable, "-m", "lockd"]
HOSTS = ["db1", "db2", "db3"]
PODS = ["lockd-0", "lockd-1", "lockd-2"]
REPLACED_FILES = ("peer.secret", "ca.crt", "ca.key", "node-1.crt")
NAMESPACES = [*OWN_NETWORK, "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
SWITCH = "ln -sf /opt/lockd-{}/bin/lockd /usr/local/bin/lockd"
DIES_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"]

RELEASE_0_12, RELEASE_0_20 = "e25587a5", "f9e45a59"


def set_up_cluster(machines: Machines) -> None:
    """Follows docs/operations/cluster.md, and takes a lock that must survive everything."""
    (cluster,) = blocks("operations/cluster.md", "2. Write cluster.yml", "yaml")
    (machines.home() / "cluster.yml").write_text(cluster)
    shutil.copy(ROOT / "packaging/debian/lockd.service", machines.home())
    for heading in ("3. Create and copy certificates and secrets", "5. Start the nodes"):
        machines.run(*blocks("operations/cluster.md", heading, ""))
    machines.run(f"lockd status --wait {TIMEOUT_S} --cluster cluster.yml")
    machines.run("lockd lock db/orders --owner ada@web1 --reason migration --cluster cluster.yml")


def replace_secret_and_ca(machines: Machines) -> None:
    """Follows the security guide, and checks that the operator's directory ends with the same files, but new ones."""
    page, home = Page(DOCS / "operations/security.md", machines, rewrite=False), machines.home()
    before = {file.name: file.read_bytes() for file in home.iterdir() if file.is_file()}
    (line,) = blocks("operations/security.md", "Changing a running cluster", "yaml")
    (home / "cluster.yml").write_bytes(before["cluster.yml"] + line.encode())
    page.follow("accept-secret")
    eventually(lambda: "accepted by nodes 1, 2, 3" in machines.run("lockd status --cluster cluster.yml 2>&1"))
    (home / "cluster.yml").write_bytes(before["cluster.yml"])
    page.follow("switch-secret")
    page.follow("replace-ca")
    after = {file.name: file.read_bytes() for file in home.iterdir() if file.is_file()}
    assert after.keys() == before.keys()
    assert all(after[name] != before[name] for name in REPLACED_FILES)


def replace_secret_and_ca_of_pods(machines: Machines) -> None:
    """Follows the security guide in the manifest's `secrets/`, and updates the pods as a kubelet would."""
    home = machines.home()
    before = {file.name: file.read_bytes() for file in (home / "secrets").iterdir()}

    def apply(script: str) -> None:
        machines.run(script)
        for pod in PODS:
            machines.run(f"cp -pR {home}/secrets {home}/cluster.yml /etc/lockd/; systemctl reload lockd", pod)
        machines.run(f"lockd status --wait {TIMEOUT_S} --cluster cluster.yml")

    apply("echo 'next_peer_secret_file: secrets/next.secret' >> cluster.yml; lockd certs init --cluster cluster.yml")
    eventually(lambda: "accepted by nodes 1, 2, 3" in machines.run("lockd status --cluster cluster.yml 2>&1"))
    apply("sed -i /next_peer_secret_file/d cluster.yml; mv secrets/next.secret secrets/peer.secret")
    apply("lockd certs init next; cat next/ca.crt >> secrets/ca.crt")
    apply("mv next/ca.key secrets/; for n in 1 2 3; do lockd certs node --cluster cluster.yml --id $n --renew; done")
    apply("mv next/ca.crt secrets/; rmdir next")
    after = {file.name: file.read_bytes() for file in (home / "secrets").iterdir()}
    assert after.keys() == before.keys()
    assert all(after[name] != before[name] for name in REPLACED_FILES)


def lost_hosts(folder: Path, rotations: int, *, rewrite: bool) -> Page:
    machines = Machines(folder, HOSTS, {CURRENT: LOCKD})
    page = Page(DOCS / "runbooks.md", machines, rewrite=rewrite)
    set_up_cluster(machines)
    for _ in range(rotations):
        replace_secret_and_ca(machines)
    page.follow("healthy")

    machines.lose("db3")
    page.follow("host-lost")
    machines.create("db3")
    page.follow("replace")

    machines.lose("db2")
    machines.lose("db3")
    page.follow("quorum-lost")
    machines.create("db2")
    machines.create("db3")
    page.follow("restore")
    return page


def removed_host(folder: Path, rotations: int, *, rewrite: bool) -> Page:
    machines = Machines(folder, HOSTS, {CURRENT: LOCKD})
    page = Page(DOCS / "runbooks.md", machines, rewrite=rewrite)
    set_up_cluster(machines)
    for _ in range(rotations):
        replace_secret_and_ca(machines)
    machines.lose("db3")
    page.follow("remove")
    return page


def kubernetes(folder: Path, rotations: int, *, rewrite: bool) -> Page:
    machines = Machines(folder, [*PODS, "lockd-restore"], {CURRENT: LOCKD})
    shutil.copytree(ROOT / "packaging/kubernetes", machines.home(), dirs_exist_ok=True)
    machines.run("sed -n '/^  cluster.yml:/,/^---/s/^    //p' lockd.yml > cluster.yml")
    machines.run("lockd certs init --cluster cluster.yml; kubectl -n lockd scale statefulset lockd --replicas 3")
    machines.run(f"lockd status --wait {TIMEOUT_S} --cluster cluster.yml")
    machines.run("lockd lock db/orders --cluster cluster.yml")
    for _ in range(rotations):
        replace_secret_and_ca_of_pods(machines)
    page = Page(DOCS / "runbooks.md", machines, rewrite=rewrite)
    page.follow("kubernetes")
    assert "db/orders" in machines.run("lockd list --cluster cluster.yml")
    return page


def upgrade(folder: Path, rotations: int, *, rewrite: bool) -> Page:
    previous = [*as_released(unpack_code(NEWEST, folder / NEWEST)), *LOCKD]
    machines = Machines(folder, HOSTS, {CURRENT: LOCKD, "OLD": previous}, active="OLD", columns=120)
    page = Page(DOCS / "operations/upgrading.md", machines, rewrite=rewrite)

    def nodes() -> list[tuple[str, int]]:
        statuses = json.loads(machines.run("lockd status --cluster cluster.yml -o json"))
        return [(each["version"], each["version_in_force"]) for each in statuses]

    set_up_cluster(machines)
    for _ in range(rotations):
        replace_secret_and_ca(machines)
    before = nodes()
    page.follow("backup")
    page.follow("hold")  # Without it, a new machine version would rule out the rollback.
    for host in HOSTS:
        machines.run(f"{SWITCH.format(CURRENT)} && systemctl restart lockd", host)
        machines.run(f"lockd status --wait {TIMEOUT_S} --cluster cluster.yml")
    assert nodes() != before
    page.follow("roll-back")
    assert nodes() == before

    page.follow("finish")  # This lifts the hold, so that the upgrade prints what it does without one.
    page.follow("upgrade")
    eventually(lambda: {version for _, version in nodes()} == {VERSION})
    assert "db/orders" in machines.run("lockd list --cluster cluster.yml")
    return page


def old_cluster(commit: str, folder: Path, _rotations: int, *, rewrite: bool, through: Sequence[str] = ()) -> Page:
    """Upgrades a cluster that is older than the previous release, either in one step or through these commits."""
    commits = {"OLD": commit, **{each: each for each in through}}
    releases = {name: [*as_released(unpack_code(each, folder / each)), *LOCKD] for name, each in commits.items()}
    machines = Machines(folder, HOSTS, {CURRENT: LOCKD, **releases}, active="OLD", columns=120)
    page = Page(DOCS / "operations/upgrading.md", machines, rewrite=rewrite)

    def tokens() -> list[int]:
        listed = json.loads(machines.run("lockd list --cluster cluster.yml -o json"))
        return [holder["token"] for holder in listed["holders"]]

    machines.run(SWITCH.format("OLD"))
    set_up_cluster(machines)
    (token,) = tokens()
    machines.run(SWITCH.format(CURRENT))
    assert "older than 0.21" in machines.run("lockd status --cluster cluster.yml 2>&1")
    if through:
        for release, host in product(through, HOSTS):
            machines.run(f"{SWITCH.format(release)} && systemctl restart lockd", host)
            machines.run(f"lockd status --wait {TIMEOUT_S} --cluster cluster.yml")
        page.follow("upgrade")
    else:
        machines.run("echo LOCKD_MAX_MACHINE_VERSION=12 > /etc/default/lockd", "db1")
        page.follow("stop-all")
    assert tokens() == [token]
    assert int(machines.run("lockd lock next --cluster cluster.yml 2>/dev/null")) > token
    return page


SCENARIOS: dict[str, Callable[..., Page]] = {
    "lost-hosts": lost_hosts,
    "removed-host": removed_host,
    "kubernetes": kubernetes,
    "upgrade": upgrade,
    "upgrade-0.12": partial(old_cluster, RELEASE_0_12),
    "upgrade-0.20": partial(old_cluster, RELEASE_0_20),
    "upgrade-0.12-rolling": partial(old_cluster, RELEASE_0_12, through=[RELEASE_0_20, NEWEST]),
    "upgrade-0.20-rolling": partial(old_cluster, RELEASE_0_20, through=[NEWEST]),
}


def run(scenario: str, rotations: int, *, rewrite: bool = False) -> int:
    """Runs a scenario in new namespaces, and returns its exit code."""
    with tempfile.TemporaryDirectory(prefix="lockd-runbooks-") as folder:
        inner = [
            sys.executable,
            "-m",
            "tests.docs.runbooks.run",
            scenario,
            f"--rotations={rotations}",
            "--inside",
            folder,
            *["--rewrite"] * rewrite,
        ]
        return subprocess.run(
            [*DIES_WITH_PARENT, *NAMESPACES, *INIT, *inner], cwd=ROOT, stdin=subprocess.DEVNULL
        ).returncode


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"one of {', '.join(SCENARIOS)}; default: all")
    parser.add_argument("--rewrite", action="store_true", help="save output that differs in the page")
    parser.add_argument("--rotations", type=int, default=2, help="how often to replace the peer secret and CA first")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenario: {', '.join(sorted(unknown))}")
    if options.inside is None:
        return max(run(each, options.rotations, rewrite=options.rewrite) for each in options.scenarios or SCENARIOS)
    shell(f"mount -t tmpfs none {options.inside}")
    SCENARIOS[options.scenarios[0]](options.inside, options.rotations, rewrite=options.rewrite).save()
    return 0


if __name__ == "__main__":
    sys.exit(main())
