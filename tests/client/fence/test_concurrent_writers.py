"""Checks that the tokens of accepted writes never decrease when several processes write concurrently."""

import random
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, select
from sqlalchemy.pool import NullPool

from tests.client.fence.resources import METADATA, WRITTEN
from tests.client.fence.rivals import compete

pytestmark = pytest.mark.slow

RIVALS = 3
TOKENS = 40


@pytest.fixture(params=["sqlite", "postgresql", "mariadb", "file"])
def resource(request: pytest.FixtureRequest, tmp_path: Path) -> dict[str, Any]:
    if request.param == "file":
        return {"kind": "file", "path": f"{tmp_path}/log"}
    url = request.getfixturevalue(request.param)
    METADATA.create_all(create_engine(url, poolclass=NullPool))
    return {"kind": "sql", "url": url, "name": request.node.name}


def written(resource: dict[str, Any]) -> list[int]:
    if resource["kind"] == "file":
        return [int(line) for line in Path(resource["path"]).read_text().split()]
    rows = select(WRITTEN.c.token).where(WRITTEN.c.name == resource["name"]).order_by(WRITTEN.c.id)
    with create_engine(resource["url"], poolclass=NullPool).connect() as connection:
        return list(connection.scalars(rows))


def a_little_late(token: int) -> float:
    """Returns the time at which a token is used, which is its grant order plus random noise."""
    return token + random.Random(token).gauss(0, 8)


def test_concurrent_processes_never_write_with_a_lower_fencing_token_after_a_higher_one(resource):
    tokens = list(range(1, RIVALS * TOKENS + 1))
    hands = [sorted(tokens[rival::RIVALS], key=a_little_late) for rival in range(RIVALS)]
    refused = compete(resource, hands)
    done = written(resource)
    assert done == sorted(done), "in the order of writing"
    assert done[-1] == tokens[-1]
    assert sorted(done + refused) == tokens, "each was written or refused"
    assert refused, "some were late"


def test_processes_racing_for_the_first_write_to_a_resource_write_in_fencing_token_order(resource):
    refused = compete(resource, [[token] for token in range(1, RIVALS + 1)])
    done = written(resource)
    assert done == sorted(done)
    assert sorted(done + refused) == list(range(1, RIVALS + 1))
