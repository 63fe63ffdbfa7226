"""Creates the databases that the tests start from."""

from pathlib import Path

from sqlalchemy import text

from lockd.workflows.databases import Address, connected
from lockd.workflows.databases.connections import quoted


def make_empty(address: Address) -> Address:
    if address.engine == "sqlite":
        Path(address.path).touch()
    else:
        with connected(address.location, write=True) as connection:
            connection.execute(text(f"CREATE DATABASE {quoted(address.name)}"))
    return address
