"""Tests that the job database behaves alike on every supported server, under every URI scheme."""

import itertools
import json
import random
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest
from sqlalchemy import Connection, delete, event, make_url, select

from lockd.workflows import handover
from lockd.workflows.databases import Address
from lockd.workflows.event.checks import EVENT_MAX
from lockd.workflows.event.service import MARIADB_DEPTH_MAX
from lockd.workflows.event.tracking import OUTPUT_MAX
from lockd.workflows.jobs import (
    Database,
    DatabaseDown,
    Jobs,
    Level,
    State,
    Submission,
    UnknownJob,
    WorkerPool,
    claims,
    listing,
    marks,
    sessions,
    tables,
)
from lockd.workflows.jobs.claims import Claim, Delivery, JobRef, NewReport
from lockd.workflows.jobs.database import BUSY_S
from lockd.workflows.jobs.erasure import erase_if_final
from lockd.workflows.jobs.texts import MESSAGE_MAX
from lockd.workflows.reports.outbox import Outbox
from lockd.workflows.settings import CommonSettings, LockdSettings
from lockd.workflows.steps import Run, Step, Workflow
from tests.support import databases
from tests.support.cluster import Cluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.workflows.jobs.empty import create_database
from tests.workflows.jobs.history import add_finished_jobs

pytestmark = pytest.mark.slow

KIND = "event"
MYSQL_SCHEMES = ("mysql", "mariadb", "mysql+pymysql", "mariadb+pymysql", "mysql+mysqldb")
SCHEMES = {
    "sqlite": ("sqlite", "sqlite+pysqlite"),
    "postgresql": ("postgresql", "postgres", "postgresql+psycopg", "postgresql+psycopg2"),
    "postgresql-latin1": ("postgresql",),
    "postgresql-sql_ascii": ("postgresql",),
    "pgbouncer": ("postgresql",),
    "mysql8": MYSQL_SCHEMES,
    "mysql57": ("mysql",),
    "mariadb": MYSQL_SCHEMES,
    "mariadb-snapshots": MYSQL_SCHEMES,
    "mariadb-old": ("mysql", "mariadb"),
}
CASES = [f"{server}-{scheme}" for server, schemes in SCHEMES.items() for scheme in schemes]
ON_SERVERS = [f"{server}-{schemes[0]}" for server, schemes in SCHEMES.items() if server != "sqlite"]
STOCK = ("sqlite-sqlite", "postgresql-postgresql", "mariadb-mysql", "mysql8-mysql", "mysql57-mysql")
OTHER_SETTING = pytest.mark.long("repeats a scenario under a database setting or URI scheme that does not bear on it")


def on(*bearing: str, cases: Sequence[str] = CASES) -> pytest.MarkDecorator:
    """Runs a test in all cases. The gate runs those with the stock settings, and those that are named."""
    in_gate = (*STOCK, *bearing)
    marked = [pytest.param(case, marks=() if case in in_gate else OTHER_SETTING) for case in cases]
    return pytest.mark.parametrize("case", marked)


ENCODINGS = ("postgresql-latin1-postgresql", "postgresql-sql_ascii-postgresql", "mariadb-old-mysql")
SCHEMES_ON_STOCK = [case for case in CASES if case.count("-") == 1]

TEXTS = (
    "a",
    "A",
    "a ",
    "ä",
    "a\u0308",
    "魚 🐟",
    "魚 🐸",
    "'\"\\ %s %(a)s :a _",
    "\r\n\t\x1a",
    "a\0b",
    "\udcff",
    "null",
)
NUMBERS = (*(n / 255 for n in range(256)), -0.0, 5e-324, 1.7976931348623157e308, 1e22, 2**53, -(2**63) - 1, 10**30)


@pytest.fixture(scope="module")
def pgbouncer(postgresql: str) -> Iterator[str]:
    with databases.pgbouncer(postgresql) as url:
        yield url


@pytest.fixture(scope="module")
def mariadb_snapshots() -> Iterator[str]:
    with databases.mariadb(0, "--innodb-snapshot-isolation=ON") as url:
        yield url


@pytest.fixture(scope="module")
def mariadb_old() -> Iterator[str]:
    """Yields a server with the defaults of earlier versions, and some that administrators choose."""
    options = (
        "--character-set-server=latin1",
        "--default-storage-engine=MyISAM",
        "--innodb-default-row-format=compact",
        "--log-bin=log",
        "--binlog-format=STATEMENT",
        "--max-allowed-packet=1M",
        "--sql-mode=ANSI_QUOTES,NO_BACKSLASH_ESCAPES,EMPTY_STRING_IS_NULL",
        "--sql-safe-updates",
    )
    with databases.mariadb(0, *options) as url:
        yield url + "&charset=utf8"


@pytest.fixture(scope="module")
def uris(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], str]:
    """Returns a function that returns the URI of a case's own database, which it creates on first use."""

    @cache
    def uri_of(case: str) -> str:
        server, _, scheme = case.rpartition("-")
        if server == "sqlite":
            return f"{scheme}:///{tmp_path_factory.mktemp('jobs')}/jobs.db"
        options = ""
        if server.startswith("postgresql-"):
            server, _, encoding = server.partition("-")
            options = f"TEMPLATE template0 LOCALE 'C' ENCODING '{encoding}'"
        found = request.getfixturevalue(server.replace("-", "_"))
        uri = create_database(found.uri if isinstance(found, Address) else found, f"jobs_{CASES.index(case)}", options)
        return make_url(uri).set(drivername=scheme).render_as_string(hide_password=False)

    return uri_of


@pytest.fixture
def jobs(uris: Callable[[str], str], case: str) -> Iterator[Jobs]:
    with closing(Database(uris(case))) as database:
        with database.writing() as connection:
            for table in (tables.jobs, tables.labels, tables.reports, tables.deliveries):
                connection.execute(delete(table))
        yield Jobs(database)


def claim_of(jobs: Jobs, id: str, token: int = 1) -> Claim:
    claim = Claim(jobs.database, jobs.submit(KIND, Submission({}, id=id)).number, token)
    claim.take(0)
    return claim


@on(*ENCODINGS, *SCHEMES_ON_STOCK, "mariadb-old-mariadb")
def test_json_keeps_every_text_and_number_and_the_order_of_its_keys(jobs: Jobs) -> None:
    deep = json.loads("[" * MARIADB_DEPTH_MAX + "]" * MARIADB_DEPTH_MAX)
    value = {"texts": {text: text for text in (*TEXTS, "")}, "numbers": NUMBERS, "deep": {"x": deep}, "a": None}
    job = jobs.submit(KIND, Submission(value, id="a"))
    assert jobs.submit(KIND, Submission(value, id="a")) == job
    claim_of(jobs, "b").write({"memory": value}, [NewReport(Level.INFO, "", [Delivery("amqp", value)])])
    [delivery] = Outbox(jobs.database, "amqp").due()
    for stored in (job.spec, jobs.get(KIND, "b").memory, delivery.content):
        assert json.dumps(stored) == json.dumps(value)


@on(*ENCODINGS)
def test_label_matches_only_its_exact_value(jobs: Jobs) -> None:
    values = (*TEXTS, "🐟" * tables.LABEL_MAX)
    submitted = jobs.submit_all(KIND, [Submission({}, {"genome": value}) for value in values])
    for value, job in zip(values, submitted, strict=True):
        assert job.labels == {"genome": value}
        assert jobs.list(kind=KIND, labels={"genome": value}).jobs == (job,)
        assert jobs.competitors(job.number + 1, "genome", value) == (job,)
    assert not jobs.list(kind=KIND, labels={"genome": values[-1] + "x"}).jobs
    with pytest.raises(ValueError, match="genome has 321 characters"):
        jobs.submit(KIND, Submission({}, {"genome": values[-1] + "x"}))


@on(*ENCODINGS)
def test_label_is_found_by_a_part_in_any_case_and_without_wildcards(jobs: Jobs) -> None:
    for name in ("Homo_sapiens_core", "homoxsapiens", "mus/musculus"):
        jobs.submit(KIND, Submission({}, labels={"database": name}))
    for part, count in {"hOMO_s": 1, "sapiens": 2, "%": 0, "s/m": 1, "\0": 0, "人": 0}.items():
        assert len(jobs.list(kind=KIND, labels={"database": listing.Containing(part)}).jobs) == count


@on(*ENCODINGS)
def test_label_is_found_by_a_species_name_as_people_write_it(jobs: Jobs) -> None:
    names = ("mus_musculus", "Mus musculus", "mus_spretus", "balaenoptera_musculus", "Épi")
    for name in names:
        jobs.submit(KIND, Submission({}, labels={"genome": name}))
    mice = {"mus_musculus", "Mus musculus"}
    searches = dict.fromkeys(("Mus musculus", "mus_musculus", "M. musculus", "m.musc"), mice)
    for text, expected in (searches | {"mus": set(names[:4]), "S. musculus": set(), "Épi": {"Épi"}}).items():
        search = listing.Containing(text)
        assert {job.labels["genome"] for job in jobs.list(kind=KIND, labels={"genome": search}).jobs} == expected
        assert set(filter(search.matches, names)) == expected


@on(*ENCODINGS)
def test_label_is_found_whatever_the_punctuation_between_its_words(jobs: Jobs) -> None:
    strain = {"escherichia_coli_str_k_12", "Escherichia coli str. K-12"}
    names = (*strain, "escherichia_coli_str_b", "a+b[1]")
    for name in names:
        jobs.submit(KIND, Submission({}, labels={"genome": name}))
    searches = dict.fromkeys((*strain, "E. coli (str. K-12)"), strain)
    searches |= {"_k_": strain, "_col_": set(), "_coli_str_b": {"escherichia_coli_str_b"}, "___": set(names[:3])}
    for text, expected in (searches | {"+b[1": {"a+b[1]"}, "\\": set(), ".": set(names)}).items():
        search = listing.Containing(text)
        assert {job.labels["genome"] for job in jobs.list(kind=KIND, labels={"genome": search}).jobs} == expected
        assert set(filter(search.matches, names)) == expected


@on(*ENCODINGS)
def test_whole_label_is_found_in_any_case(jobs: Jobs) -> None:
    for name in (
        "Ann+1@Example.org",
        "ann+1@example.org",
        "joann+1@example.org",
        "ann+1@example_org",
        "人@example.org",
    ):
        jobs.submit(KIND, Submission({}, labels={"contact": name}))
    for text, count in {"ANN+1@example.ORG": 2, "ann+1": 0, "人@example.org": 1, "\0": 0}.items():
        assert len(jobs.list(kind=KIND, labels={"contact": listing.AnyCase(text)}).jobs) == count


@on(*ENCODINGS)
def test_id_matches_only_its_exact_value(jobs: Jobs) -> None:
    longest = "x" * tables.ID_MAX
    for id in ("a", longest):
        assert jobs.submit(KIND, Submission({}, id=id)).id == id
    for id, method in itertools.product((*TEXTS[1:], longest + "x"), (jobs.get, jobs.delete)):
        with pytest.raises(UnknownJob):
            method(KIND, id)


@on(*ENCODINGS)
def test_message_keeps_its_text_and_escapes_only_what_the_database_cannot_store(jobs: Jobs, case: str) -> None:
    fish = "\\U0001f41f" if "latin1" in case else "🐟"
    text = "ä 🐟 '\\ \0 \udcff "
    claim_of(jobs, "a").write({"failure": text}, [NewReport(Level.INFO, "🐟" * 20_000), NewReport(Level.INFO, text)])
    long, short = jobs.reports(KIND, "a")
    assert short.message == f"ä {fish} '\\ \\x00 \\udcff "
    assert jobs.get(KIND, "a").message == short.message
    assert long.message.startswith(fish * 300)
    assert len(long.message) == MESSAGE_MAX


@on("mariadb-old-mysql")
def test_largest_token_and_page_token_are_accepted(jobs: Jobs) -> None:
    claim = claim_of(jobs, "a", token=2**63 - 1)
    assert claims.last_token(jobs.database, claim.number) == 2**63 - 1
    assert len(jobs.list(kind=KIND, before=10**18 - 1).jobs) == 1


@on("mariadb-old-mysql")
def test_job_with_the_largest_event_and_output_succeeds_and_is_listed(jobs: Jobs, case: str, cluster: Cluster) -> None:
    output = '"' * (OUTPUT_MAX // 2 - 1)  # JSON doubles its size, and SQL does so again.

    def work(run: Run) -> None:
        run.show_output({"stdout": output})
        run.remember(output=output)

    size = 1_000_000 if "old" in case else EVENT_MAX  # The old servers take packets of 1 MiB.
    jobs.submit(KIND, Submission({"event": "x" * size}, {"process": "dump"}, id="a"))
    common = CommonSettings(jobs_uri="", lockd=LockdSettings(endpoints=tuple(cluster.endpoints())))
    workers = WorkerPool(
        jobs, Workflow(KIND, (Step("work", work),)), common, prepare_report=lambda _job, report: report
    )
    workers.start()
    try:
        eventually(lambda: jobs.counts(KIND)[State.SUCCEEDED])
    finally:
        workers.stop()
    jobs.submit_all(KIND, [Submission({}, {"process": "dump"}) for _ in range(10)])
    jobs.database.rewrite_jobs()  # This also updates the statistics from which MySQL decides to sort.
    for labels in ({}, {"process": "dump"}):
        job = jobs.list(kind=KIND, labels=labels).jobs[-1]
        assert job.memory["output"] == (None if "old" in case else output)
    if "old" in case:
        assert "max_allowed_packet is 1048576" in jobs.reports(KIND, "a")[0].message


@on("mariadb-old-mysql")
def test_pages_contain_exactly_the_matching_jobs(jobs: Jobs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "SAMPLE", 3)
    failed = set(random.Random(1).sample(range(1, 41), 12))
    add_finished_jobs(jobs.database, 40, failed.__contains__)
    even = set(range(2, 41, 2))
    for states, expected in (
        ([State.FAILED], even & failed),
        ([State.SUCCEEDED], even - failed),
        ([State.FAILED, State.SUCCEEDED, State.QUEUED], even),
    ):
        load = partial(jobs.list, kind=KIND, states=states, labels={"process": "dump"}, limit=6)
        pages = [load()]
        while pages[-1].before:
            pages.append(load(before=pages[-1].before))
        assert [job.number for page in pages for job in page.jobs] == sorted(expected, reverse=True)


@on("pgbouncer-postgresql", "mariadb-snapshots-mysql", "mariadb-snapshots-mariadb", "mariadb-old-mysql")
def test_concurrent_requests_all_take_effect(jobs: Jobs) -> None:
    def live(number: int) -> None:
        jobs.submit(KIND, Submission({}, id="shared"))
        id = jobs.submit(KIND, Submission({}, {"genome": "fish"})).id
        jobs.cancel(KIND, id)
        jobs.retry(KIND, id)
        if number % 2:
            jobs.delete(KIND, id)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(live, range(8)))
    jobs.check_writable()
    assert jobs.counts(KIND)[State.QUEUED] == 5


class FreezingDatabase(Database):
    """The database of a process that falls silent just before each commit, and keeps its connections open."""

    def __init__(self, address: str) -> None:
        super().__init__(address)
        self.frozen = threading.Semaphore(0)
        self.thawed = threading.Event()

    @contextmanager
    def writing(self) -> Iterator[Connection]:
        with super().writing() as connection:
            try:
                yield connection
            finally:
                self.freeze()

    def freeze(self) -> None:
        self.frozen.release()
        self.thawed.wait()


def transactions(jobs: Jobs) -> list[Callable[[Database], object]]:
    """Returns a function for each kind of transaction, and creates a job for each to work on."""
    number = {
        id: jobs.submit(KIND, Submission({}, id=id)).number for id in ("cancel", "delete", "take", "queue", "warn")
    }
    number |= {id: claim_of(jobs, id).number for id in ("write", "remove")}
    for id, state in (("retry", State.FAILED), ("annotate", State.FAILED), ("erase", State.SUCCEEDED)):
        claim = claim_of(jobs, id)
        claim.write({"state": state, "ended_ms": 1}, [NewReport(Level.INFO, "ended", [Delivery("amqp", {})])])
        number[id] = claim.number
    leased, sent, refused = Outbox(jobs.database, "amqp").due()

    def erase(database: Database) -> None:
        with database.writing() as connection:
            erase_if_final(connection, number["erase"])

    return [
        lambda database: Jobs(database).submit(KIND, Submission({}, id="submit")),
        lambda database: Jobs(database).cancel(KIND, "cancel"),
        lambda database: Jobs(database).delete(KIND, "delete"),
        lambda database: Jobs(database).retry(KIND, "retry"),
        lambda database: Jobs(database).annotate(KIND, "annotate", seen=True),
        lambda database: Claim(database, number["take"], 1).take(0),
        lambda database: Claim(database, number["write"], 1).write({}, [NewReport(Level.INFO, "once")]),
        lambda database: Claim(database, number["remove"], 1).remove(),
        lambda database: claims.queue_again(database, {number["queue"]: 1}),
        lambda database: claims.warn_queued(database, JobRef(number["warn"], KIND, "warn"), "an outage"),
        lambda database: Outbox(database, "amqp").lease(leased),
        lambda database: Outbox(database, "amqp").remove(sent),
        lambda database: Outbox(database, "amqp").set_aside(refused, "refused"),
        erase,
    ]


@on("pgbouncer-postgresql", "mariadb-old-mysql", cases=ON_SERVERS)
def test_others_go_on_after_a_process_falls_silent_in_each_kind_of_transaction(
    jobs: Jobs, uris: Callable[[str], str], case: str
) -> None:
    kinds = transactions(jobs)

    def read(database: FreezingDatabase) -> None:
        with database.reading() as connection:
            try:
                connection.execute(select(tables.jobs.c.id)).all()
            finally:
                database.freeze()
            connection.execute(select(tables.jobs.c.id))

    def succeeds(action: Callable[[], object]) -> bool:
        with suppress(DatabaseDown):
            action()
            return True
        return False

    with closing(FreezingDatabase(uris(case))) as silent, ThreadPoolExecutor(len(kinds) + 1) as threads:
        silent.close()  # Its next connections get the short timeout.
        try:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(sessions, "IDLE_S", 2)
                frozen = [threads.submit(kind, silent) for kind in (*kinds, read)]
                for _ in frozen:
                    assert silent.frozen.acquire(timeout=TIMEOUT_S)
            for kind in (*kinds, Database.rewrite_jobs):
                eventually(partial(succeeds, partial(kind, jobs.database)))
        finally:
            silent.thawed.set()
        for each in frozen:
            assert isinstance(each.exception(TIMEOUT_S), DatabaseDown)
        assert [report.message for report in Jobs(silent).reports(KIND, "write")] == ["once"]


@on("pgbouncer-postgresql", "mariadb-snapshots-mysql", cases=ON_SERVERS)
def test_waiting_transaction_gives_up_but_a_request_is_repeated(
    jobs: Jobs, uris: Callable[[str], str], case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If transactions waited for longer, those of a dead host would inherit a lock one after another."""
    assert sessions.LOCK_WAIT_S < sessions.IDLE_S
    assert 2 * sessions.LOCK_WAIT_S + sessions.IDLE_S < BUSY_S < 60
    monkeypatch.setattr(sessions, "LOCK_WAIT_S", 1)
    with closing(Database(uris(case))) as other, ThreadPoolExecutor(1) as threads:
        refusals: list[object] = []
        with other.reading() as connection:
            event.listen(connection.engine, "handle_error", refusals.append)
        with jobs.database.writing() as connection:
            connection.execute(select(tables.schema).with_for_update())
            submission = threads.submit(Jobs(other).submit, KIND, Submission({}, id="a"))
            eventually(lambda: refusals)
        assert submission.result(TIMEOUT_S).id == "a"


@pytest.mark.parametrize("case", ["postgresql-postgresql"])
def test_others_go_on_after_a_process_falls_silent_in_the_middle_of_a_statement(
    jobs: Jobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    with jobs.database.reading(), jobs.database.reading():
        pass  # The pool now has two connections, whose own idle timeout stays long.
    monkeypatch.setattr(sessions, "IDLE_S", 1)
    monkeypatch.setattr(sessions, "LOCK_WAIT_S", 1)
    with jobs.database.reading() as silent:
        driver: Any = silent.connection.driver_connection
        with suppress(psycopg.OperationalError), driver.pipeline():  # It sends the statement, but no Sync message.
            driver.execute("SELECT * FROM lockd_jobs_schema FOR UPDATE").fetchall()
            jobs.submit(KIND, Submission({}, id="a"))
        silent.invalidate()
    assert jobs.get(KIND, "a").state is State.QUEUED


@pytest.mark.parametrize("case", ["postgresql-postgresql"])
def test_timeouts_neither_depend_on_the_session_nor_stay_in_it(jobs: Jobs) -> None:
    """A pooler may give each transaction another session, which other programs use too."""
    show = "SHOW idle_in_transaction_session_timeout"
    with jobs.database.reading() as connection:
        driver: Any = connection.connection.driver_connection
        assert driver.execute(show).fetchone() == ("0",)
        driver.execute("RESET ALL")
        driver.commit()
    for transaction in (jobs.database.reading, jobs.database.writing):
        with transaction() as connection:
            assert connection.exec_driver_sql(show).scalar() == f"{sessions.IDLE_S}s"


@pytest.mark.parametrize("case", ["pgbouncer-postgresql"])
def test_rewrite_leaves_no_timeout_in_the_sessions_of_a_pooler(jobs: Jobs) -> None:
    jobs.database.rewrite_jobs()
    for _ in range(20):  # The pooler uses its sessions in turn, and has at most this many.
        with jobs.database.reading() as connection:
            assert connection.exec_driver_sql("SHOW lock_timeout").scalar() == "0"


@on("mariadb-old-mysql")
def test_start_finds_the_handovers_that_an_earlier_release_has_left_incomplete(jobs: Jobs, tmp_path: Path) -> None:
    spec = {"src_uri": "mysql://a/oat_core_1_1", "tgt_uri": "mysql://b/oat_core_1_1", "GRCh37": False}
    older, newer = (jobs.submit("handover", Submission(spec, id=id)) for id in ("older", "newer"))
    claim = Claim(jobs.database, newer.number, 1)
    claim.take(0)
    claim.write({"memory": {"copy_begun": False}})
    settings = handover.Settings.of({}, tmp_path)
    handover.record_order(settings, jobs)
    handover.CheckRecorder(jobs).record(handover.required_checks.OwnChecks.read(settings))
    assert "required_checks" in jobs.get("handover", "older").spec
    assert "required_checks" in claim.stored_spec()
    with jobs.database.reading() as connection:
        subject = handover.order.subject_of(Address.parse(str(spec["tgt_uri"])))
        assert [id for id, _ in marks.newer_than(connection, older, subject)] == ["newer"]


def test_uri_that_names_an_installed_pg8000_uses_psycopg(postgresql: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pg8000", Mock())
    uri = create_database(postgresql, "other_driver").replace("+psycopg", "+pg8000")
    with closing(Database(uri)) as database, database.reading() as connection:
        assert connection.dialect.driver == "psycopg"
