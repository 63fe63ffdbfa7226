"""Creates the databases that the tests start from."""

from pathlib import Path

from lockd.workflows.databases import Address
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.connection import open_session


def make_empty(address: Address) -> Address:
    if address.engine == "sqlite":
        Path(address.path).touch()
    else:
        with open_session(address.location) as execute:
            execute(f"CREATE DATABASE {quoted(address.name)}")
    return address
