"""Tests that the tables of the job database match their schema version, since databases outlive releases."""

from pathlib import Path

from sqlalchemy.dialects import postgresql
from sqlalchemy.schema import CreateIndex, CreateTable

from lockd.workflows.jobs import tables

SAVED = Path(__file__).with_name(f"schema-{tables.VERSION}.sql")


def declared() -> str:
    dialect = postgresql.dialect()
    statements = []
    for table in tables.metadata.sorted_tables:
        statements.append(CreateTable(table).compile(dialect=dialect))
        statements += [
            CreateIndex(index).compile(dialect=dialect)
            for index in sorted(table.indexes, key=lambda each: each.name or "")
        ]
    lines = "\n".join(f"{statement};" for statement in statements).replace("\t", "  ").splitlines()
    return "\n".join(line.rstrip() for line in lines if line.strip()) + "\n"


def test_job_database_tables_match_the_saved_definition_of_their_schema_version() -> None:
    assert declared() == SAVED.read_text(), (
        f"databases of version {tables.VERSION} have the tables of {SAVED.name}. Once that version is released, a "
        "change needs a higher VERSION, a migration in database.py, and a file of its own"
    )
