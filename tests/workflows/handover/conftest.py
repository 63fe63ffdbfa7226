import itertools
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from lockd.workflows.databases import Address
from lockd_client import LockdClient
from tests.support.databases import scratch_folder
from tests.workflows.handover import samples
from tests.workflows.handover.engine import Service
from tests.workflows.handover.samples import CORE
from tests.workflows.handover.site import Site


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Yields a folder that is in memory if possible."""
    with scratch_folder("handover-") as folder:
        yield Path(folder).resolve()


@pytest.fixture
def new_name(new_name: Callable[[], str]) -> Callable[[], str]:
    """Names personal copies of one database, so that each of them may replace the others."""
    name, lengths = new_name(), itertools.count()
    return lambda: "a_" * next(lengths) + name


@pytest.fixture
def service(tmp_path: Path, lockd_client: LockdClient, request: pytest.FixtureRequest) -> Iterator[Service]:
    """Yields a service whose workers have not been started. An indirect parameter gives its settings."""
    service = Service(tmp_path, lockd_client, **getattr(request, "param", {}))
    with closing(service.jobs.database):
        yield service
        assert service.workers.stop()
    assert list(lockd_client.list()) == []


@pytest.fixture
def web(service: Service) -> Address:
    """Gives the service a second target, which has two genes, and returns it."""
    second = samples.sqlite(service.folder / "web" / f"{CORE}.db", genes=2)
    service.settings = replace(service.settings, dispatch={"core": second.location})
    return second


@pytest.fixture
def site(tmp_path: Path, lockd_client: LockdClient) -> Iterator[Site]:
    site = Site(tmp_path, lockd_client)
    yield site
    assert list(lockd_client.list()) == []
