"""A real node with TLS and tokens behind real nginx and HAProxy, which are configured from examples/proxies."""

from collections.abc import Iterator

import pytest

from tests.docs.proxies.proxy import Backend, Proxy, proxy_for
from tests.support.cluster import Cluster
from tests.workflows.serving.service import Service, started


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Backend]:
    with Cluster(tmp_path_factory.mktemp("node"), 1, tls="none") as cluster:
        yield Backend(cluster)


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with started(tmp_path_factory.mktemp("handover")) as found:
        yield found


@pytest.fixture(scope="module", params=["nginx", pytest.param("haproxy", marks=pytest.mark.needs("HAProxy"))])
def proxy(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, backend: Backend, service: Service
) -> Iterator[Proxy]:
    with proxy_for(request.param, tmp_path_factory.mktemp("proxy"), backend, service.server.http_port) as found:
        yield found
