"""Tests that a job's passwords are erased once it can no longer be retried, in each supported job database."""

import random
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import delete, make_url, select, update

from lockd.workflows.jobs import Database, DatabaseDown, Jobs, State, Submission, tables
from lockd.workflows.jobs.claims import Claim
from lockd.workflows.jobs.erasure import Eraser
from tests.support.eventually import eventually
from tests.support.tiers import mostly_long
from tests.workflows.jobs.engines import JOBS_IN_SQLITE

SECRET = "S3cret"


def submit(jobs: Jobs, id: str, kind: str = "handover", password: str = SECRET) -> Claim:
    spec = {"src_uri": f"mysql://ro:{password}@build:3306/genes", "event": {"db_password": password}, "job": id}
    job = jobs.submit(kind, Submission(spec, {"job": id}, id=id))
    claim = Claim(jobs.database, job.number, 1)
    claim.take(0)
    claim.write({"memory": {"output": {"stdout": f"connecting to mysql://rw:{password}@staging/genes"}}})
    return claim


def has_secret(jobs: Jobs, id: str, kind: str = "handover") -> bool:
    job = jobs.get(kind, id)
    return SECRET in f"{job.spec} {job.memory}"


def stored_bytes(jobs: Jobs) -> bytes:
    """Returns the content of the files that hold the table of jobs."""
    with jobs.database.reading() as connection:
        if connection.dialect.name == "sqlite":
            path = Path(str(connection.engine.url.database))
            return b"".join(each.read_bytes() for each in (path, Path(f"{path}-wal")) if each.exists())
        if connection.dialect.name == "postgresql":
            connection.exec_driver_sql("LOCK TABLE lockd_jobs IN ACCESS SHARE MODE")  # A rewrite replaces the file.
            connection.exec_driver_sql("CHECKPOINT")
            query = "SELECT pg_read_binary_file(pg_relation_filepath('lockd_jobs'))"
            return bytes(connection.exec_driver_sql(query).scalar_one())
        folder = connection.exec_driver_sql("SELECT CONCAT(@@datadir, DATABASE())").scalar_one()
        connection.exec_driver_sql("FLUSH TABLES lockd_jobs FOR EXPORT")
        content = Path(folder, "lockd_jobs.ibd").read_bytes()
        connection.exec_driver_sql("UNLOCK TABLES")
        return content


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("kind", "state", "is_kept"),
    [
        ("handover", State.SUCCEEDED, False),
        ("handover", State.FAILED, True),
        ("handover", State.CANCELLED, True),
        ("event", State.SUCCEEDED, False),
        ("event", State.FAILED, True),
        ("event", State.CANCELLED, True),
    ],
)
def test_ended_job_keeps_its_passwords_only_if_it_can_be_retried(local_jobs, kind, state, is_kept):
    submit(local_jobs, "a:b@c:1", kind).write({"state": state, "ended_ms": 1})
    assert has_secret(local_jobs, "a:b@c:1", kind) is is_kept
    assert local_jobs.get(kind, "a:b@c:1").spec["job"] == "a:b@c:1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("address", "ending"),
    [
        *((server, "succeeded") for server in ("sqlite", "postgresql", "mariadb")),
        *mostly_long((server, "deleted") for server in ("sqlite", "postgresql", "mariadb")),
    ],
    indirect=["address"],
)
def test_passwords_are_erased_from_the_free_space_of_the_database(jobs, ending):
    eraser, chance = Eraser(jobs.database), random.Random(1)
    eraser.rewrite()
    claims = {str(number): submit(jobs, str(number)) for number in range(40)}
    assert SECRET.encode() in stored_bytes(jobs)
    for id, claim in claims.items():
        claim.write({"message": "x" * chance.randrange(1500)})
        claim.write({"state": State.SUCCEEDED if ending == "succeeded" else State.FAILED, "ended_ms": 1})
        if ending == "deleted":
            jobs.delete("handover", id)
    submit(jobs, "running", password="st1ll-needed")
    eraser.rewrite()
    assert SECRET.encode() not in stored_bytes(jobs)
    assert "st1ll-needed" in jobs.get("handover", "running").spec["src_uri"]


@pytest.mark.slow
def test_passwords_of_an_earlier_release_are_erased_when_the_service_starts(jobs):
    for id in ("succeeded", "damaged", "deleted"):
        submit(jobs, id)
    submit(jobs, "failed", password="st1ll-needed").write({"state": State.FAILED, "ended_ms": 1})
    rows = tables.jobs
    with jobs.database.writing() as connection:
        connection.execute(update(rows).where(rows.c.id != "failed").values(state=State.SUCCEEDED, ended_ms=1))
        connection.execute(update(rows).where(rows.c.id == "damaged").values(spec=[f"mysql://a:{SECRET}@b/c"]))
        connection.execute(delete(rows).where(rows.c.id == "deleted"))
    eraser = Eraser(jobs.database)
    eraser.start()
    eventually(lambda: SECRET.encode() not in stored_bytes(jobs), every_s=0.2)
    eraser.stop()
    assert jobs.get("handover", "succeeded").spec["src_uri"] == "mysql://ro:***@build:3306/genes"
    assert jobs.get("handover", "damaged").damage
    assert "st1ll-needed" in jobs.get("handover", "failed").spec["src_uri"]


@pytest.mark.slow
def test_rewrite_that_a_reader_blocks_is_repeated_and_then_leaves_no_label(local_jobs, tmp_path):
    eraser = Eraser(local_jobs.database)
    eraser.rewrite()
    submit(local_jobs, "a")
    with closing(sqlite3.connect(tmp_path / "jobs.db")) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM lockd_jobs").fetchall()
        Claim(local_jobs.database, 1, 1).remove()
        with pytest.raises(DatabaseDown, match="another program is using it"):
            eraser.rewrite()
    eraser.rewrite()
    assert SECRET.encode() not in stored_bytes(local_jobs)
    with local_jobs.database.reading() as connection:
        assert connection.execute(select(tables.labels)).all() == []


def test_database_is_not_rewritten_for_a_job_without_passwords(local_jobs, monkeypatch):
    eraser = Eraser(local_jobs.database)
    eraser.rewrite()
    rewrites: list[None] = []
    monkeypatch.setattr(local_jobs.database, "rewrite_jobs", lambda: rewrites.append(None))
    submit(local_jobs, "a", password="").write({"state": State.SUCCEEDED, "ended_ms": 1})
    eraser.rewrite()
    assert not rewrites


@JOBS_IN_SQLITE
def test_restart_rewrites_the_database_only_if_a_password_may_remain(jobs, monkeypatch):
    rewrites: list[None] = []
    monkeypatch.setattr(jobs.database, "rewrite_jobs", lambda: rewrites.append(None))
    for _ in range(2):
        Eraser(jobs.database).rewrite()
    assert len(rewrites) == 1
    submit(jobs, "a").write({"state": State.SUCCEEDED, "ended_ms": 1})
    Eraser(jobs.database).rewrite()
    assert len(rewrites) == 2


@pytest.mark.parametrize("address", ["postgresql"], indirect=True)
def test_owner_of_the_database_erases_passwords_without_owning_or_creating_tables(jobs, address):
    url = make_url(address)
    user = f"user_of_{url.database}"
    with jobs.database.writing() as connection:
        connection.exec_driver_sql(
            f"CREATE USER {user}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {user};"
            "ALTER SCHEMA public OWNER TO CURRENT_USER; REVOKE CREATE ON SCHEMA public FROM PUBLIC;"
            "ALTER TABLE lockd_jobs SET (autovacuum_enabled = false)"
        )
    submit(jobs, "a").write({"state": State.SUCCEEDED, "ended_ms": 1})
    with closing(Database(url.set(username=user).render_as_string())) as database:
        with pytest.raises(DatabaseDown, match="owns neither"):
            Eraser(database).rewrite()
        with jobs.database.writing() as connection:
            connection.exec_driver_sql(f"ALTER DATABASE {url.database} OWNER TO {user}")
        Eraser(database).rewrite()
    assert SECRET.encode() not in stored_bytes(jobs)


@pytest.mark.parametrize("address", ["mariadb"], indirect=True)
def test_user_with_privileges_on_single_tables_erases_passwords(jobs, address):
    url = make_url(address)
    user = f"user_of_{url.database}"
    with jobs.database.writing() as connection:
        connection.exec_driver_sql(f"CREATE USER {user}@'127.0.0.1' IDENTIFIED BY '{url.password}'")
        for table in tables.metadata.tables:
            connection.exec_driver_sql(f"GRANT ALL ON {table} TO {user}@'127.0.0.1'")
    submit(jobs, "a").write({"state": State.SUCCEEDED, "ended_ms": 1})
    with closing(Database(url.set(username=user).render_as_string(hide_password=False))) as database:
        Eraser(database).rewrite()
    assert SECRET.encode() not in stored_bytes(jobs)
