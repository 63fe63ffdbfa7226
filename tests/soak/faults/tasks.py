"""Performs an operator's routine tasks, as the manual describes them."""

import json
import shutil

from tests.cli.command import run
from tests.compatibility.released import as_released
from tests.integration.checks import held_through
from tests.soak.control import Operator, nodes, run_ok
from tests.support.cluster import Cluster
from tests.support.eventually import eventually
from tests.support.workloads import KEPT, SHARED, SHARED_LOCKS, STEADY_PROCESSES, STEADY_TASKS

RELEASE = "ba8620c"
"""The commit of the release that the cluster runs until it is upgraded."""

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
    """Upgrades the nodes one by one from an old release, and rolls one back on the way. It always comes first."""
    cluster = operator.cluster
    assert operator.released is not None
    first, *others = operator.rng.sample([*cluster.nodes], len(cluster.nodes))
    operator.restart(first)
    operator.restart(first, as_released(operator.released))
    for id in (first, *others):
        operator.restart(id)
    operator.released = None
    eventually(lambda: all(operator.cluster_id(id) for id in cluster.nodes))
    (cluster_id,) = {operator.cluster_id(id) for id in cluster.nodes}

    cluster.has_redis = True
    operator.configure(*cluster.nodes)
    restart_all(operator)
    return f"from {RELEASE}, to cluster {cluster_id}"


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


def back_up(operator: Operator) -> str:
    """Takes a backup, restores it into a new cluster, and checks that the kept locks are there."""
    folder = operator.cluster.folder / "restored"
    with Cluster(folder, 1) as restored:
        file = folder / "lockd.backup"
        operator.lockd("backup", str(file))
        there = ["--cluster", str(restored.file), "--id", "1", "--data-dir", str(restored.nodes[1].data)]
        run_ok("restore", "--check", str(file))
        run_ok("restore", str(file), *there, "--grace", "0")
        restored.start()
        restored.wait_until_healthy()
        found = held_through(restored, 1, KEPT)
        assert found == held_through(operator.cluster, operator.pick_node(), KEPT) != {}
        assert restored.stop(1) == [0]
    size = file.stat().st_size
    shutil.rmtree(folder)
    return f"{size // 1024} KiB"


def renew_certificates(operator: Operator) -> str:
    """Renews the certificate of every node. It needs TLS."""
    cluster = operator.cluster
    renewals = {id: len(node.log_events("certificates renewed")) for id, node in cluster.nodes.items()}
    for id in cluster.nodes:
        operator.lockd("certs", "node", "--id", str(id), "--renew")
    for id, before in renewals.items():
        cluster.wait_for_log(id, "certificates renewed", after=before)
    return nodes(cluster.nodes)
