"""Performs the manual's procedures for upgrades, secrets and recovery, and checks what the manual says of each."""

import json
import shutil

from lockd.machine.constants import VERSION
from lockd.machine.versions import LIMIT_VARIABLE
from tests.integration.damage import add_stray_record
from tests.suites.upgrade_and_recovery.holders import TTL_S
from tests.suites.upgrade_and_recovery.hosts import Hosts
from tests.support.eventually import eventually

OLD_VERSION = 14
"""The machine version of the previous release."""

SECRET, NEXT_SECRET, RETIRED_SECRET = "pki/peer.secret", "pki/next.secret", "retired.secret"


def versions_in_force(hosts: Hosts) -> list[int]:
    return [status.version_in_force for status in hosts.statuses().values()]


def install(hosts: Hosts, *, is_old: bool) -> None:
    """Installs a release on one host at a time, and uses the cluster after each restart."""
    for id in hosts.nodes:
        (hosts.on_old_release.add if is_old else hosts.on_old_release.discard)(id)
        hosts.restart(id)
        use_newest_commands(hosts)
    assert [line for node in hosts.nodes.values() for line in node.log_lines() if line.get("level") == "error"] == []


def use_newest_commands(hosts: Hosts) -> None:
    """Runs commands that store more under the newest machine version, which must not happen while it is held."""
    index = max(status.commit_index for status in hosts.statuses().values())
    hosts.lockd("run", f"job/{index}", "--cron", "@yearly", "--", "true")
    token = json.loads(hosts.lockd("lock", "broken", "--ttl", "5m", "-o", "json"))["token"]
    hosts.lockd("break", "broken", "--token", str(token), "--reason", "drill", "--yes")


def try_upgrade(hosts: Hosts) -> None:
    """Follows docs/operations/upgrading.md with the machine version held, until all nodes run the new release."""
    for variables in hosts.variables.values():
        variables.append(f"{LIMIT_VARIABLE}={OLD_VERSION}")
    install(hosts, is_old=False)
    status = hosts.wait()
    if VERSION > OLD_VERSION:
        assert f"held at {OLD_VERSION} by {LIMIT_VARIABLE} on nodes 1, 2, 3" in status
    backup = str(hosts.folder / "held.backup")
    hosts.lockd("backup", backup)
    checked = hosts.run("restore", "--check", backup, is_old=True)
    assert checked.returncode == 0, checked.stdout
    assert versions_in_force(hosts) == [OLD_VERSION] * 3


def roll_back(hosts: Hosts) -> None:
    install(hosts, is_old=True)
    assert versions_in_force(hosts) == [OLD_VERSION] * 3


def upgrade_for_good(hosts: Hosts) -> None:
    """Installs the new release again and lifts the hold. A node that is then downgraded must ask for an upgrade."""
    install(hosts, is_old=False)
    for id in hosts.nodes:
        assert set(versions_in_force(hosts)) == {OLD_VERSION}
        hosts.variables[id].clear()
        hosts.restart(id)
    eventually(lambda: versions_in_force(hosts) == [VERSION] * 3)
    use_newest_commands(hosts)
    if VERSION == OLD_VERSION:  # The previous release can still run every node.
        return
    hosts.stop(1)
    hosts.on_old_release.add(1)
    refused = hosts.run_until_exit(1)
    assert refused.returncode != 0
    assert "Upgrade this node" in refused.stderr, refused.stderr
    hosts.on_old_release.clear()
    hosts.start(1)
    hosts.wait()


def replace_peer_secret(hosts: Hosts) -> None:
    """Follows docs/operations/security.md. No node may refuse another meanwhile."""
    hosts.configure(next_peer_secret_file=NEXT_SECRET)
    hosts.lockd("certs", "init")
    for id in hosts.nodes:
        hosts.copy(id, "cluster.yml", NEXT_SECRET)
        hosts.reload(id)
    eventually(lambda: "two peer secrets are accepted by nodes 1, 2, 3" in hosts.wait())

    hosts.configure(next_peer_secret_file=None)
    shutil.copy2(hosts.folder / SECRET, hosts.folder / RETIRED_SECRET)  # The next step of the drill needs it.
    (hosts.folder / NEXT_SECRET).replace(hosts.folder / SECRET)
    for id in hosts.nodes:
        hosts.copy(id, SECRET, "cluster.yml")
        hosts.reload(id)
        (hosts.etc(id) / NEXT_SECRET).unlink()
    eventually(lambda: "two peer secrets" not in hosts.wait())
    assert "no proof of the secret" not in "".join(node.log.read_text() for node in hosts.nodes.values())


def return_with_old_secret(hosts: Hosts) -> None:
    """Checks that a node with the old secret is refused, and that it rejoins once it has the new one."""
    hosts.stop(2)
    shutil.copy2(hosts.folder / RETIRED_SECRET, hosts.etc(2) / SECRET)
    hosts.start(2)
    eventually(lambda: "no proof of the secret" in hosts.nodes[2].log.read_text())
    status = eventually(lambda: hosts.status(2))
    assert status is not None
    assert not any(peer.connected for peer in status.peers)
    hosts.copy(2, SECRET)
    hosts.reload(2)
    hosts.wait()


def repair_diverged_node(hosts: Hosts) -> None:
    """Damages the state of node 3, and follows docs/runbooks.md."""
    hosts.stop(3)
    add_stray_record(hosts, 3)
    hosts.start(3)
    outvoted = "The state of node 3 has diverged from that of the majority"
    eventually(lambda: outvoted in hosts.lockd("doctor", exit_code=None), every_s=1.0)
    hosts.lockd("doctor", exit_code=1)
    hosts.stop(3)
    hosts.nodes[3].data.rename(hosts.folder / "diverged")
    hosts.start(3)
    hosts.wait_for_replay(3)
    hosts.wait()
    hosts.lockd("doctor")


def remove_lost_leader(hosts: Hosts) -> None:
    """Loses the leader's host for good, and follows `lockd doctor` and docs/runbooks.md."""
    lost = hosts.wait_for_leader()
    hosts.kill(lost)
    hosts.wait_for_leader(*hosts.others(lost))
    assert "docs/runbooks.md#one-host-is-lost" in hosts.lockd("doctor", exit_code=1)
    hosts.lockd("member", "remove", str(lost))

    hosts.configure(nodes=[node for node in json.loads(hosts.file.read_text())["nodes"] if node["id"] != lost])
    del hosts.nodes[lost]
    for id in hosts.nodes:
        hosts.copy(id, "cluster.yml")
        hosts.reload(id)
    members = json.loads(hosts.lockd("member", "list", "-o", "json"))["members"]
    assert {member["node_id"]: member["part"] for member in members} == dict.fromkeys(hosts.nodes, "votes")
    eventually(lambda: not any(status.members_complaint for status in hosts.statuses().values()))
    hosts.wait()


def lose_all_disks(hosts: Hosts) -> None:
    hosts.kill(*hosts.nodes)
    for id in hosts.nodes:
        hosts.empty_data_directory(id)


def restore(hosts: Hosts, backup: str) -> None:
    """Restores a backup without stopping the old holders, so the grace period has to outlast their TTL."""
    restored = hosts.run("restore", backup, *hosts.node_options(1))
    assert restored.returncode == 0, restored.stdout
    assert "lockd grace --end" in restored.stdout
    hosts.start()
    assert "the grace period ends in" in hosts.lockd("grace", "--end-in", f"{TTL_S}s", "--yes")
    hosts.wait()
