"""Tests that a pooler which loses its server causes an ordinary outage of the job database."""

import itertools
from contextlib import closing, suppress

from sqlalchemy import create_engine, text
from sqlalchemy.pool import NullPool

from lockd.workflows.jobs import Database, DatabaseDown, Jobs
from tests.support import databases
from tests.support.ports import free_port
from tests.support.proxy import Proxy
from tests.workflows.jobs.empty import create_database


def end_sessions(server):
    statement = text("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = 'pooled'")
    with create_engine(server, poolclass=NullPool).connect() as connection:
        connection.execute(statement)


def start_and_reconnect(uri):
    with closing(Database(uri)) as database:
        database.close()  # The next transaction has to set up a new connection.
        Jobs(database).check_writable()


def test_loss_of_the_server_before_any_request_raises_only_database_down(postgresql):
    requests = 0

    def count_request(request):
        nonlocal requests
        if request.startswith(b"X"):  # Terminate gets no reply, so it may arrive during the next round.
            return
        requests += 1
        if requests == fatal_request:
            end_sessions(postgresql)

    Database(create_database(postgresql, "pooled")).close()
    port = free_port()
    with databases.pgbouncer(postgresql, port), Proxy(port) as proxy:
        proxy.before_request = count_request
        uri = f"postgresql://lockd@{proxy.endpoint}/pooled"
        successes = 0
        for fatal_request in itertools.count(1):
            requests = 0
            with suppress(DatabaseDown):
                start_and_reconnect(uri)
                successes += 1
            if requests < fatal_request:
                break

    assert 0 < successes < fatal_request
