"""Checks that today's client gets a clear error from a released node for everything that the node does not know."""

from collections.abc import Callable
from pathlib import Path

import pytest

from lockd_client import Slots, Tree, Unsupported
from tests.compatibility.released import as_released
from tests.support.cluster import running

pytestmark = pytest.mark.long("runs an older release")

BEFORE_SEMAPHORES = "ba8620c"


def test_node_of_an_earlier_release_rejects_new_lock_modes_as_unsupported(
    tmp_path: Path, code_of: Callable[[str], Path]
):
    wrapper = as_released(code_of(BEFORE_SEMAPHORES))
    with running(tmp_path, 1, under=lambda _: wrapper) as cluster, cluster.client(timeout=60) as client:
        with client.lock("held", ttl=600, shared=True) as lock:
            calls: list[Callable[[], object]] = [
                client.semaphore("a", slots=2).acquire,
                client.lock("a/", tree=True).acquire,
                client.lock_all(["a", Slots("b", slots=2)]).acquire,
                client.lock_all(["a", Tree("b/", shared=True)]).acquire,
                lambda: client.try_lock("a/", ttl=30, tree=True),
                lambda: client.freeze("a/", reason="test"),
                lock.upgrade,
                lambda: lock.detach(60),
                client.take_over(lock.token).acquire,
                lambda: client.convert(lock.token, ["a"]),
                lambda: client.ask("held"),
                lambda: client.set_size("a", 2),
                client.list_sizes,
                client.run_lock("a", "key").acquire,
                client.run_lock("a", every=60).acquire,
                client.run_lock("a", cron="@daily").acquire,
                lambda: list(client.runs()),
                lambda: client.forget_run("a", "key"),
                lambda: client.set_quota(prefix="a", runs=1),
            ]
            for call in calls:
                with pytest.raises(Unsupported, match="Upgrade all nodes first"):
                    call()
            assert [(holder.name, holder.token) for holder in client.list()] == [("held", lock.token)]
        assert not client.is_locked("held")


def test_node_without_schedules_runs_a_cron_job_once(tmp_path: Path, code_of: Callable[[str], Path]):
    wrapper = as_released(code_of("fbe5396d"))
    with running(tmp_path, 1, under=lambda _: wrapper) as cluster, cluster.client(timeout=60) as client:
        job = client.run_once("job", cron="0 0 29 2 *", timezone="UTC", overdue_after=60)(lambda: "ran")
        assert [job(), job()] == ["ran", None]
        assert client.periodic_jobs() == ()
