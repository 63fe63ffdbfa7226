"""Today's client takes over the tickets that a release issued, including that of a queued Celery task."""

from collections.abc import Iterator
from typing import Any

import pytest
from celery.worker.request import Request

from lockd_client import LockLost
from lockd_client.celery import get_client
from tests.compatibility.data import Kept, cluster_for
from tests.compatibility.markers import long_unless_oldest_or_newest
from tests.compatibility.queued_task import ARGUMENTS, QUEUE, export_task
from tests.compatibility.released import COMMITS
from tests.support.cluster import Cluster

pytestmark = pytest.mark.slow

KIND = "one-node"
RECORDED = [commit for commit in COMMITS if "queued_task" in Kept(commit, KIND).found()]


@pytest.fixture(scope="module", params=long_unless_oldest_or_newest(RECORDED))
def upgraded(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Cluster, dict[str, Any]]]:
    """Runs today's node on a release's data, and provides it together with the recording."""
    kept = Kept(request.param, KIND)
    with cluster_for(KIND, tmp_path_factory.mktemp("node")) as cluster:
        kept.unpack(cluster)
        cluster.start()
        cluster.wait_until_healthy()
        yield cluster, kept.found()


def test_lock_handover_ticket_from_an_earlier_release_can_be_used_only_once(upgraded):
    cluster, found = upgraded
    ticket = found["modes"]["ticket"]
    with cluster.client() as client, client.take_over(ticket) as lock:
        assert lock.names == (("stored/ticket", False),)
        assert lock.token > found["highest_token"]
        with pytest.raises(LockLost), client.take_over(ticket):
            pass


def test_queued_unique_task_keeps_duplicates_out_until_it_has_run(upgraded):
    cluster, found = upgraded
    headers = found["queued_task"]["headers"]
    runs = []
    task = export_task(cluster.nodes[1].endpoint, lambda *arguments: runs.append(arguments))
    with get_client(task.app) as client, task.app.connection_for_read() as connection:
        channel = connection.default_channel
        channel.queue_declare(QUEUE)
        channel._put(QUEUE, found["queued_task"])  # A sender that finds the queue empty would send the message again.
        (marker,) = client.list("celery/")
        assert marker.token == int(headers["lockd_ticket"])
        assert task.delay(*ARGUMENTS).id == headers["id"]
        queued = channel.basic_get(QUEUE, no_ack=True)
        assert channel.basic_get(QUEUE, no_ack=True) is None

        Request(queued, app=task.app).execute()
        assert runs == [ARGUMENTS]
        assert task.AsyncResult(headers["id"]).successful()
        assert list(client.list("celery/")) == []

        again = task.delay(*ARGUMENTS)
        assert channel.basic_get(QUEUE, no_ack=True).headers["id"] == again.id != headers["id"]
