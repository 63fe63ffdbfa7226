"""A program for the client of release ba8620c, which knows nothing of semaphores and tree locks.

    python frozen_program.py ENDPOINT CACERT TOKEN_FILE

It expects the cluster that test_modes.py sets up. It prints "waiting" once it is blocked by the freeze of modes/db/.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import lockd_client
from lockd_client import LockdClient, Mode

WITHIN_S = 60.0


def main(endpoint: str, cacert: str, token_file: str) -> None:
    assert not hasattr(LockdClient, "semaphore"), "this is not the released client"
    with LockdClient(endpoints=[endpoint], cacert=cacert, token_file=token_file, timeout=WITHIN_S) as client:
        assert not client.try_lock("modes/db/a", ttl=60)
        assert not client.try_lock("modes/db/a", ttl=60, shared=True)
        assert client.is_locked("modes/db/a")
        (holder,) = client.get("modes/db/a").holders
        assert (holder.name, holder.mode, holder.owner) == ("modes/db/a", Mode.EXCLUSIVE, "ops")
        assert holder.reason == "disk swap"

        assert not client.try_lock("modes/gpu", ttl=60, shared=True)
        listed = [(each.name, each.mode) for each in client.list("modes/")]
        assert listed == [("modes/db/", Mode.EXCLUSIVE), ("modes/gpu", Mode.SHARED), ("modes/index", Mode.EXCLUSIVE)]
        assert [entry.owner for entry in client.history("modes/index").entries] == ["worker", "web", "web"]
        events = client.watch("modes/", 1)
        assert [next(events).kind.name for _ in range(3)] == ["GRANTED", "UNSPECIFIED", "GRANTED"]

        leaders = client.observe("modes/db/leader")
        leader = next(leaders)
        assert leader is not None
        assert leader.owner == "ops"

        def wait_for_lock() -> int:
            with client.lock("modes/db/a", wait=WITHIN_S) as lock:
                return lock.token

        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(wait_for_lock)
            sys.stdout.write("waiting\n")
            sys.stdout.flush()
            assert next(leaders) is None
            assert waiting.result() > holder.token
    sys.stdout.write(lockd_client.__file__)


if __name__ == "__main__":
    main(*sys.argv[1:])
