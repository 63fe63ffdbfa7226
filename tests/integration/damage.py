"""Makes the state of a real node diverge from that of its peers."""

import asyncio
from contextlib import closing

from lockd.machine import commands as c
from lockd.machine.tables import Change, RegistryEntry
from lockd.persistence.open_store import open_store
from lockd.raft import codec
from lockd.raft.safeguards import row_count
from tests.support.cluster import Cluster

STRAY = RegistryEntry(10**9, c.RegistryKind.CLIENT, "stray")


def add_stray_record(cluster: Cluster, id: int) -> None:
    """Adds a record that no log entry made to the store of a stopped node. No lock depends on it.

    The count of rows is removed, so that only a comparison with the other nodes can reveal the damage.
    """
    key, value = codec.encode_change(Change("registry", STRAY.id, STRAY))
    with closing(open_store(cluster.nodes[id].data / "store", node_id=id)) as store:
        asyncio.run(store.write({key: value, row_count.KEY: None}))
