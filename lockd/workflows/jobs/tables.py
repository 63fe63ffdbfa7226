"""Defines the tables of the job database.

A change to these tables needs a step in migration.py, and also a new VERSION if earlier releases cannot work with it.
"""

import json
from typing import Any

from sqlalchemy import (
    JSON,
    BigInteger,
    Column,
    Dialect,
    Index,
    Integer,
    MetaData,
    String,
    Table,
    Text,
    TypeDecorator,
    UniqueConstraint,
)
from sqlalchemy.dialects import mysql

VERSION = 1

ID_MAX = 128
LABEL_MAX = 320  # the length of the longest email address

metadata = MetaData()


class _JsonText(TypeDecorator[Any]):
    """Stores JSON as text on MySQL, whose own JSON type rounds numbers and reorders keys."""

    impl = mysql.LONGTEXT
    cache_ok = True

    def process_bind_param(self, value: Any, dialect: Dialect) -> str | None:
        return None if value is None else json.dumps(value)

    def process_result_value(self, value: Any, dialect: Dialect) -> Any:
        return None if value is None else json.loads(value)


_number = BigInteger().with_variant(Integer, "sqlite")  # SQLite auto-increments only INTEGER columns
_json = JSON(none_as_null=True).with_variant(_JsonText(charset="utf8mb4"), "mysql")
_message = Text().with_variant(mysql.TEXT(charset="utf8mb4"), "mysql")


def _text(length: int) -> String:
    """Returns a string type that compares exactly. Most MySQL collations ignore case and accents."""
    return String(length).with_variant(mysql.VARCHAR(length, charset="utf8mb4", collation="utf8mb4_bin"), "mysql")


# The older row formats cannot index a column as long as a label.
_INNODB: dict[str, Any] = {"mysql_engine": "InnoDB", "mysql_row_format": "DYNAMIC", "mysql_charset": "utf8mb4"}

schema = Table("lockd_jobs_schema", metadata, Column("version", Integer, primary_key=True), **_INNODB)

jobs = Table(
    "lockd_jobs",
    metadata,
    Column("number", _number, primary_key=True),
    Column("kind", _text(32), nullable=False),
    Column("id", _text(ID_MAX), nullable=False),
    Column("spec", _json, nullable=False),
    Column("labels", _json, nullable=False),  # repeated in lockd_job_labels for searching
    Column("state", _text(16), nullable=False),
    Column("step", _text(64), nullable=False, default=""),
    Column("done", _json, nullable=False),  # the names of the finished steps
    Column("message", _message, nullable=False, default=""),
    Column("failure", _message),  # why the job failed or was cancelled; set before the rollback starts
    Column("waits_for", _json, nullable=False),
    Column("progress_complete", Integer, nullable=False, default=0),
    Column("progress_total", Integer, nullable=False, default=0),
    Column("memory", _json, nullable=False),
    Column("created_ms", BigInteger, nullable=False),
    Column("changed_ms", BigInteger, nullable=False),
    Column("ended_ms", BigInteger),
    Column("revision", BigInteger, nullable=False, default=1),
    Column("fence", BigInteger, nullable=False, default=0),  # the fencing token of the job's latest worker
    UniqueConstraint("kind", "id", name="lockd_jobs_id"),
    Index("lockd_jobs_kind", "kind", "number"),
    Index("lockd_jobs_state", "kind", "state", "number"),
    sqlite_autoincrement=True,  # never reuses the number of a deleted job
    **_INNODB,
)

labels = Table(
    "lockd_job_labels",
    metadata,
    Column("name", _text(32), primary_key=True),
    Column("value", _text(LABEL_MAX), primary_key=True),
    Column("job", _number, primary_key=True, autoincrement=False),
    Index("lockd_job_labels_job", "job"),
    **_INNODB,
)

reports = Table(
    "lockd_job_reports",
    metadata,
    Column("id", _number, primary_key=True),
    Column("job", _number, nullable=False),
    Column("level", _text(8), nullable=False),
    Column("message", _message, nullable=False),
    Column("time_ms", BigInteger, nullable=False),
    Index("lockd_job_reports_job", "job", "id"),
    sqlite_autoincrement=True,
    **_INNODB,
)

deliveries = Table(
    "lockd_deliveries",  # the outbox of mail and RabbitMQ messages
    metadata,
    Column("id", _number, primary_key=True),
    Column("way", _text(16), nullable=False),
    Column("content", _json, nullable=False),
    Column("created_ms", BigInteger, nullable=False),
    Column("taken_ms", BigInteger, nullable=False, default=0),  # when a sender leased the row
    Index("lockd_deliveries_way", "way", "id"),
    sqlite_autoincrement=True,
    **_INNODB,
)

first_rewrite = Table(
    "lockd_jobs_first_rewrite",
    MetaData(),  # erasure.py creates it. Earlier releases ignore it, so it is not part of the schema's version.
    Column("time_ms", BigInteger, primary_key=True, autoincrement=False),
    **_INNODB,
)
