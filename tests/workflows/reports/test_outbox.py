"""A damaged row does not block the queue of reports."""

from contextlib import closing
from pathlib import Path

from sqlalchemy import select, text

from lockd.workflows.jobs import Database, tables
from lockd.workflows.reports.outbox import Outbox


def test_malformed_mail_outbox_items_are_marked_failed_and_skipped(tmp_path: Path) -> None:
    insert = text("INSERT INTO lockd_deliveries (way, content, created_ms, taken_ms) VALUES ('mail', :content, 1, 0)")
    with closing(Database(f"sqlite:///{tmp_path}/jobs.db")) as database:
        with database.writing() as connection:
            connection.execute(insert, [{"content": content} for content in ('{"cut', "[]", '{"to": "ada"}')])
        assert [item.content for item in Outbox(database, "mail").due()] == [{"to": "ada"}]
        query = select(tables.deliveries.c.content).where(tables.deliveries.c.way == "mail:failed")
        with database.reading() as connection:
            assert {content["stored"] for content in connection.scalars(query)} == {'{"cut', "[]"}
