"""Performs an operator's routine tasks, as the manual describes them."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

from lockd.machine.constants import VERSION
from lockd.pki.x509 import Pair
from lockd.private_files import NewFile, replace
from lockd_client import LockdClient
from tests.cli.command import run
from tests.compatibility.released import as_released
from tests.integration.checks import held_through
from tests.suites.faults.control import MEMBERS_MIN, PREVIOUS, Operator, nodes, run_ok
from tests.support.cluster import DAYS, new_secret
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.workloads import KEPT, SHARED, SHARED_LOCKS, STEADY_PROCESSES, STEADY_TASKS

QUOTAS = {KEPT: STEADY_PROCESSES, SHARED: SHARED_LOCKS + 1, "0/": STEADY_TASKS + 1}
"""The limits on holds that the trial sets, by prefix.

The callers use up the first, and stay one below the others. If a released lock still counted, they would be refused.
"""


def transfer(operator: Operator) -> str:
    """Transfers leadership to a member."""
    return transfer_to(operator, operator.pick_node())


def transfer_to(operator: Operator, id: int) -> str:
    asked = run(None, "transfer", "--to", str(id), "--cluster", str(operator.cluster.file))
    if f"{id} is a learner" in asked.output:
        return f"{nodes([id])}, which is a learner and cannot lead"
    assert asked.exit_code == 0, asked.output
    return nodes([id])


def restart_all(operator: Operator) -> str:
    """Restarts the nodes one by one."""
    for id in operator.cluster.nodes:
        operator.restart(id)
    return nodes(operator.cluster.nodes)


def upgrade(operator: Operator) -> str:
    """Upgrades the nodes one by one from the previous release, and rolls one back on the way. It always comes first."""
    cluster = operator.cluster
    assert operator.released is not None
    first, *others = operator.rng.sample([*cluster.nodes], len(cluster.nodes))
    operator.restart(first)
    operator.restart(first, as_released(operator.released))
    for id in (first, *others):
        operator.restart(id)
    operator.released = None
    return f"from {PREVIOUS}"


def set_quota(operator: Operator) -> str:
    """Sets a tight quota on a prefix that the callers are using."""
    prefix = operator.rng.choice([*QUOTAS])
    operator.lockd("quota", "set", "--prefix", prefix, "--holds", str(QUOTAS[prefix]))
    return f"{prefix} may have {QUOTAS[prefix]} locks"


def check_quotas(operator: Operator) -> None:
    """Asserts that each quota counts exactly the locks that are held. The load must have stopped."""
    for quota in json.loads(operator.lockd("quota", "list", "-o", "json"))["quotas"]:
        held = held_through(operator.cluster, operator.pick_node(), quota["prefix"])
        assert quota["holds"]["used"] == len(held), quota


def finish_upgrade(operator: Operator) -> str:
    """Stops holding the machine version, after which no node can be rolled back."""
    operator.holds_version = False
    restart_all(operator)
    eventually(lambda: all(operator.status(id).version_in_force == VERSION for id in operator.cluster.nodes))
    return nodes(operator.cluster.nodes)


def back_up(operator: Operator) -> str:
    """Takes a backup, and keeps it for any later restore."""
    file = operator.cluster.folder / f"{len(operator.backups) + 1}.backup"
    operator.lockd("backup", str(file))
    run_ok("restore", "--check", str(file))
    operator.backups[file] = held_through(operator.cluster, operator.pick_node(), KEPT)
    if operator.holds_version:
        operator.held_backups.add(file)
    return f"{file.name}, {file.stat().st_size // 1024} KiB"


def restore(operator: Operator) -> str:
    """Loses all disks, restores any of the backups on a new choice of hosts, and goes on with that cluster."""
    cluster, rng = operator.cluster, operator.rng
    file = rng.choice([*operator.backups])
    with operator.without_clients():
        cluster.kill(*cluster.nodes)
        for id in cluster.nodes:
            cluster.empty_data_directory(id)
        operator.configure(*rng.sample([*operator.nodes], rng.randint(MEMBERS_MIN, len(operator.nodes))))
        operator.has_changed_members = False
        operator.holds_version = file in operator.held_backups
        first = operator.nodes[rng.choice([*cluster.nodes])]
        operator.lockd("restore", str(file), "--id", str(first.id), "--data-dir", str(first.data), "--grace", "0")
        cluster.start()
        operator.between_steps()
        operator.lockd("status", "--wait", "120")
        assert held_through(cluster, operator.pick_node(), KEPT) == operator.backups[file] != {}
        with cluster.client(timeout=TIMEOUT_S) as client:
            eventually(lambda: _clear(client), 2 * TIMEOUT_S)
    return f"{file.name} on {nodes(cluster.nodes)}"


def _clear(client: LockdClient) -> bool:
    """Ends what earlier clients have left, and returns whether there was nothing."""
    waiters, tokens, records = [*client.waiters()], {holder.token for holder in client.list()}, [*client.runs()]
    for token in tokens:
        client.break_hold(token, reason="its holder has ended", stop_within=0)
    for record in records:
        client.forget_run(record.name, record.key)
    return not (waiters or tokens or records)


def replace_peer_secret(operator: Operator) -> str:
    """Replaces the peer secret, while the nodes accept both the old and the new one."""
    cluster = operator.cluster

    def reload(*, accepts_two: bool) -> None:
        operator.configure(*cluster.nodes)
        operator.reload()
        eventually(lambda: all(operator.status(id).has_next_peer_secret == accepts_two for id in cluster.nodes))

    cluster.settings["next_peer_secret_file"] = "next.secret"
    replace(NewFile(cluster.folder / "next.secret", new_secret().encode()))
    reload(accepts_two=True)
    operator.between_steps()
    del cluster.settings["next_peer_secret_file"]
    (cluster.folder / "next.secret").replace(cluster.folder / str(cluster.settings["peer_secret_file"]))
    reload(accepts_two=False)
    return nodes(cluster.nodes)


@contextmanager
def _new_certificates(operator: Operator) -> Iterator[None]:
    """Waits after the block until every node has loaded the certificates that it changed."""
    cluster = operator.cluster
    renewals = {id: len(node.log_events("certificates renewed")) for id, node in cluster.nodes.items()}
    yield
    for id, before in renewals.items():
        cluster.wait_for_log(id, "certificates renewed", after=before)


def renew_certificates(operator: Operator) -> str:
    """Renews the certificate of every node. It needs TLS."""
    with _new_certificates(operator):
        for id in operator.cluster.nodes:
            operator.lockd("certs", "node", "--id", str(id), "--renew")
    return nodes(operator.cluster.nodes)


def replace_ca(operator: Operator) -> str:
    """Replaces the CA, while nodes and clients trust both the old and the new one. It needs TLS."""
    cluster, authority = operator.cluster, operator.cluster.secured.authority
    new = authority.folder / "next"
    run_ok("certs", "init", str(new))
    authority.pair = Pair(cert=(new / "ca.crt").read_bytes(), key=(new / "ca.key").read_bytes())
    with _new_certificates(operator):
        replace(NewFile(authority.ca, authority.ca.read_bytes() + authority.pair.cert))
    with operator.without_clients(), cluster.client(timeout=TIMEOUT_S) as client:  # HTTP clients read ca.crt only once.
        eventually(lambda: _clear(client), 2 * TIMEOUT_S)
    operator.between_steps()

    (new / "ca.key").replace(authority.folder / "ca.key")
    renew_certificates(operator)
    for id in operator.nodes.keys() - cluster.nodes.keys():
        authority.node(id, operator.nodes[id].host, days=DAYS)
    operator.between_steps()

    with _new_certificates(operator):
        (new / "ca.crt").replace(authority.ca)
    new.rmdir()
    return nodes(cluster.nodes)
