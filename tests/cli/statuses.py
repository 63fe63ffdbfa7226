"""Builds the status responses of a healthy cluster."""

from lockd_client import Peer, Status
from lockd_client._engine.cluster_survey import OLDEST_VERSION

GIB = 1024**3
PLACES = {1: "db1:2080", 2: "db2:2080", 3: "db3:2080"}


def status(id: int) -> Status:
    peers = tuple(
        Peer(node_id=peer, address=place, connected=True, match_index=9000 * (id == 1))
        for peer, place in PLACES.items()
        if peer != id
    )
    return Status(
        node_id=id, version="1.0", role="leader" if id == 1 else "follower", leader_id=1, leader_address="db1:2080",
        term=1, epoch=1, clock_ms=1, commit_index=9000, applied_index=9000, first_log_index=1, last_log_index=9000,
        held_locks=1, request_records=1, machine_version=OLDEST_VERSION, peers=peers, unix_time=1000.0,
        disk_free=50 * GIB, disk_size=100 * GIB, write_time=0.002, write_time_max=0.03, state_bytes=1,
        state_bytes_max=100,
    )  # fmt: skip


WELL = tuple(status(id) for id in PLACES)
