"""Runs `distributed_lock` end to end on a node. test_distributed_lock_contract.py compares all of its backends."""

import json

from tests.client.adapters.distributed_lock_user import User
from tests.support.client_time import LONG_TTL_S


def test_lock_passes_from_one_process_to_another_only_after_its_release(tmp_path, lockd_server, lockd_client):
    file = tmp_path / "locking.yml"
    file.write_text(
        json.dumps([{"type": "lockd", "config": {"endpoints": [lockd_server.endpoint], "ttl": LONG_TTL_S}}])
    )
    environment, name = {"ISF_DISTRIBUTED_LOCK_CONFIG": str(file)}, str(tmp_path / "results")
    with User(environment) as first, User(environment) as second:
        assert first.acquire(name) is True
        assert len(list(lockd_client.list())) == 1
        assert second.acquire(name, timeout=0) is False
        first.release(name)
        assert second.acquire(name) is True
