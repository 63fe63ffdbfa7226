"""Runs the handover service on a MariaDB server, with a handover in each of the usual states."""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
from sqlalchemy import text

from lockd.workflows.databases import Address, connected
from tests.suites.handover_crashes.world import Program
from tests.support import databases
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.workflows.handover import samples

DUMPED = "homo_sapiens_core_114_38"

HANDOVERS = [
    ("danio_rerio_core_114_11", "bob", "SUCCEEDED"),
    ("mus_musculus_core_114_39", "eve", "FAILED"),
    ("sus_scrofa_rnaseq_114_111", "ada", "RUNNING"),
    (DUMPED, "ann", "WAITING"),
]
"""The database, the contact and the state that each handover is meant to reach."""

DATACHECKS = [
    {"name": "StableIds", "expects": "genes have IDs", "no_rows": "SELECT gene_id FROM gene WHERE stable_id IS NULL"},
    {"name": "Alignments", "expects": "all reads are aligned", "groups": ["rnaseq"], "command": ["sleep", "600"]},
]


@contextmanager
def serving(folder: Path, cluster: Cluster) -> Iterator[str]:
    """Yields the service's URL once every handover has reached its state."""
    folder.mkdir()
    (folder / "datachecks.yml").write_text(json.dumps(DATACHECKS))
    build, staging, http = free_port(), free_port(), free_port()
    environment = cluster.client_environments(1)[0] | {
        "STAGING_URI": f"mysql://root@127.0.0.1:{staging}/",
        "DC_URI": str(folder / "datachecks.yml"),
        "ENS_RELEASE": "114",
    }
    words = ["handover", "serve", "--listen", f"127.0.0.1:{free_port()}", "--http", f"127.0.0.1:{http}"]
    service, url = Program(folder, "service", words, environment), f"http://127.0.0.1:{http}"
    with ExitStack() as stack:
        for port in (build, staging):
            stack.enter_context(databases.mariadb(port))
        client = stack.enter_context(cluster.client())
        name = f"mysql://localhost:{staging}/{DUMPED}"
        stack.enter_context(client.lock(name, shared=True, ttl=60, owner="dump@farm12:3381"))
        service.start()
        stack.callback(service.kill)
        api = stack.enter_context(httpx.Client(base_url=f"{url}/v1", timeout=TIMEOUT_S, trust_env=False))
        api.headers["Authorization"] = f"Bearer {cluster.secured.secret('ann')}"

        def states() -> Counter[str] | None:
            with suppress(httpx.ConnectError):
                return Counter(each["state"] for each in api.get("handovers").json()["handovers"])
            return None

        eventually(lambda: states() is not None, every_s=0.3)
        expected = Counter[str]()
        for database, contact, state in HANDOVERS:
            source = Address.of(f"mysql://root@127.0.0.1:{build}/{database}")
            _create(source, is_faulty=state == "FAILED")
            fields = {"srcUri": source.uri, "contact": f"{contact}@example.org", "comment": "new gene set"}
            api.post("handovers", json=fields).raise_for_status()
            expected[state] += 1
            eventually(lambda: states() == expected, every_s=0.3)
        yield url


def _create(source: Address, *, is_faulty: bool) -> None:
    with connected(source.location, write=True) as connection:
        connection.execute(text(f"CREATE DATABASE {source.name}"))
    with connected(source, write=True) as connection:
        species = "_".join(source.name.split("_")[:2])
        samples.fill(connection, genes=200, schema_version="114", species__production_name=species)
        if is_faulty:
            connection.execute(text("UPDATE gene SET stable_id = NULL WHERE gene_id <= 3"))
