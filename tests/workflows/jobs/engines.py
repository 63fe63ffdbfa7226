"""Marks the tests whose repetitions on database servers are left to `.ci/run --all`."""

import pytest

_SERVER = pytest.mark.long("repeats on a database server what the gate tests in SQLite, with the same code")

JOBS_IN_SQLITE = pytest.mark.parametrize(
    "address", ["sqlite", *(pytest.param(each, marks=_SERVER) for each in ("postgresql", "mariadb"))], indirect=True
)
"""This is for logic above the job database's statements. test_contract.py runs those on every server."""

HIVE_IN_SQLITE = pytest.mark.parametrize(
    "either_hive", ["sqlite", pytest.param("mariadb", marks=_SERVER)], indirect=True
)
"""This is for logic above the queries of an eHive pipeline, if another test runs those on MariaDB."""
