"""Tests that reports reach RabbitMQ in Ensembl's format and the contact by email, even after an outage."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Any

import pytest
from amqp.exceptions import MessageNacked
from celery import Celery
from kombu.connection import Connection
from kombu.entity import Exchange, Queue

from lockd.workflows.jobs import Database, Jobs, Level, Submission
from lockd.workflows.jobs.broker import BrokerNotifier
from lockd.workflows.jobs.claims import Claim, NewReport
from lockd.workflows.reports import Reports
from lockd.workflows.reports.formats import for_amqp, for_mail
from lockd.workflows.settings import CommonSettings, LockdSettings
from lockd.workflows.steps import Workflow
from lockd_client import LockdClient
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.ports import free_port
from tests.workflows.rabbitmq import MISSING, RabbitMQ, is_installed
from tests.workflows.reports.mailbox import Mailbox
from tests.workflows.reports.queues import sending, set_aside, waiting

SPEC = {"src_uri": "mysql://ada:s3cret@db/homo_sapiens_core_100_38", "comment": "ä", "contact": "ada@example.org"}
MESSAGE_MAX = 100_000


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMQ]:
    if not is_installed():
        pytest.skip(MISSING)
    with RabbitMQ(tmp_path_factory.mktemp("rabbitmq"), f"max_message_size = {MESSAGE_MAX}") as broker:
        yield broker


def add_reports(database: Database, reports: Reports, *messages: str, level: Level = Level.INFO) -> None:
    """Adds reports to a job, as its worker would."""
    job = Jobs(database).submit("handover", Submission(SPEC, {"contact": "ada@example.org"}, 3, id="a"))
    claim = Claim(database, job.number, 1)
    claim.take(0)
    for message in messages:
        claim.write({}, [reports.prepare(job, NewReport(level, message))])


@contextmanager
def listening(url: str) -> Iterator[Callable[[], tuple[str, dict[str, Any]]]]:
    """Subscribes to the whole exchange, like Ensembl's report indexers, and yields a function that reads a message."""
    with Connection(url) as connection:
        bound = Queue("", Exchange("report_exchange", type="topic"), routing_key="report.#", exclusive=True)
        with connection.SimpleQueue(bound) as found:

            def get() -> tuple[str, dict[str, Any]]:
                message = found.get(timeout=TIMEOUT_S)
                message.ack()
                assert message.properties["delivery_mode"] == 2
                return message.delivery_info["routing_key"], message.payload

            yield get


def test_report_omits_the_records_of_datachecks() -> None:
    spec = {**SPEC, "required_checks": [], "removed_checks": ["Genes"]}
    report = for_amqp(kind="handover", id="", spec=spec, progress=(0, 3), level=Level.INFO, message="", host="web")
    assert report["params"].keys() == SPEC.keys()


@pytest.mark.needs("RabbitMQ")
def test_rabbitmq_report_has_the_fields_that_consumers_read(database: Database, broker: RabbitMQ) -> None:
    reports = Reports(database, CommonSettings(jobs_uri="", report_server=broker.url))
    with listening(broker.url) as get:
        reports.start()
        add_reports(database, reports, "Copying")
        key, content = get()
        reports.reject("handover", SPEC, "Handover failed: mysql://ada:s3cret@db/x does not exist")
        rejected_key, rejected = get()
    reports.stop()
    assert key == "report.info"
    assert content["report_type"] == "INFO"
    assert content["process"] == "handover"
    assert content["message"] == "Copying"
    assert content["resource"] == "mysql://ada:***@db/homo_sapiens_core_100_38"
    assert content["params"]["handover_token"] == "a"
    assert content["params"]["progress_total"] == 3
    assert datetime.strptime(content["report_time"], "%Y-%m-%dT%H:%M:%S.%f")  # noqa: DTZ007  # as old clients do
    assert rejected_key == "report.error"
    assert rejected["message"] == "Handover failed: mysql://ada:***@db/x does not exist"
    assert "s3cret" not in f"{content}{rejected}"


@pytest.mark.needs("RabbitMQ")
def test_reports_from_a_broker_outage_arrive_later_and_in_order(database: Database, broker: RabbitMQ) -> None:
    away = Reports(database, CommonSettings(jobs_uri="", report_server=f"amqp://127.0.0.1:{free_port()}//"))
    away.start()
    add_reports(database, away, "one", "two", "three")
    away.stop()
    assert waiting(database) == 3
    with listening(broker.url) as get:
        back = Reports(database, CommonSettings(jobs_uri="", report_server=broker.url))
        back.start()
        assert [get()[1]["message"] for _ in range(3)] == ["one", "two", "three"]
        eventually(lambda: not waiting(database))
    back.stop()


@pytest.mark.needs("RabbitMQ")
def test_job_report_that_rabbitmq_rejects_is_resent_without_delaying_other_reports(
    database: Database, broker: RabbitMQ
) -> None:
    exchange = Exchange("limited", type="topic")
    one_message = {"x-max-length": 1, "x-overflow": "reject-publish"}
    with (
        Connection(broker.url) as connection,
        connection.SimpleQueue(Queue("infos", exchange, "report.info", queue_arguments=one_message)) as infos,
        connection.SimpleQueue(Queue("errors", exchange, "report.error")) as errors,
        sending(database, report_server=broker.url, report_exchange="limited") as reports,
    ):
        add_reports(database, reports, "one", "two")
        reports.reject("handover", SPEC, "three")
        assert errors.get(timeout=TIMEOUT_S).payload["message"] == "three"
        assert [infos.get(timeout=TIMEOUT_S).payload["message"] for _ in range(2)] == ["one", "two"]


@pytest.mark.needs("RabbitMQ")
def test_job_report_too_large_for_rabbitmq_is_marked_as_failed_and_skipped(
    database: Database, broker: RabbitMQ
) -> None:
    with listening(broker.url) as get, sending(database, report_server=broker.url) as reports:
        add_reports(database, reports, "x" * MESSAGE_MAX, "small")
        assert get()[1]["message"] == "small"
    (report,) = set_aside(database, "amqp")
    assert "PRECONDITION_FAILED" in report["error"]


@pytest.mark.needs("RabbitMQ")
def test_job_reports_are_published_to_an_existing_rabbitmq_exchange_of_another_type(
    database: Database, broker: RabbitMQ
) -> None:
    with (
        Connection(broker.url) as connection,
        connection.SimpleQueue(Queue("everything", Exchange("broadcast", type="fanout"))) as queue,
        sending(database, report_server=broker.url, report_exchange="broadcast") as reports,
    ):
        add_reports(database, reports, "one")
        assert queue.get(timeout=TIMEOUT_S).payload["message"] == "one"


@pytest.mark.needs("RabbitMQ")
def test_announcing_jobs_to_workers_recovers_after_rabbitmq_rejects_a_message(
    database: Database, broker: RabbitMQ, lockd_client: LockdClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    accepts = threading.Event()

    def send_task(*_arguments: Any, **_options: Any) -> None:
        if not accepts.is_set():
            raise MessageNacked

    monkeypatch.setattr(Celery, "send_task", send_task)
    jobs = Jobs(database)
    lockd = LockdSettings(endpoints=tuple(lockd_client.endpoints))
    common = CommonSettings(jobs_uri="", broker_uri=broker.url, lockd=lockd)
    announcer = BrokerNotifier(jobs, Workflow("handover", ()), common, prepare_report=lambda _job, report: report)
    announcer.start()
    jobs.submit("handover", Submission(SPEC))
    eventually(lambda: "MessageNacked" in announcer.problem)
    accepts.set()
    eventually(lambda: not announcer.problem)
    assert announcer.stop()


def test_job_contact_is_emailed_about_a_failure_but_not_about_progress(database: Database) -> None:
    port = free_port()
    reports = Reports(
        database, CommonSettings(jobs_uri="", smtp_server=f"127.0.0.1:{port}", mail_from="lockd@example.org")
    )
    reports.start()
    add_reports(database, reports, "Copying")
    assert waiting(database) == 0
    say_failed = "Handover failed: no tables"
    job = Jobs(database).get("handover", "a")
    claim = Claim(database, job.number, 2)
    claim.take(1)
    claim.write({}, [reports.prepare(job, NewReport(Level.ERROR, say_failed))])
    assert waiting(database) == 1
    with Mailbox(port) as mailbox:
        eventually(lambda: mailbox.mails)
        eventually(lambda: not waiting(database))
    reports.stop()
    (mail,) = mailbox.mails
    assert (mail["To"], mail["From"], mail["Subject"]) == ("ada@example.org", "lockd@example.org", say_failed)
    text = mail.get_content()
    assert "src_uri: mysql://ada:***@db/homo_sapiens_core_100_38" in text
    assert "lockd handover get a" in text


@pytest.mark.slow
def test_a_refused_recipient_delays_no_other_mail(database: Database) -> None:
    port = free_port()
    reports = Reports(database, CommonSettings(jobs_uri="", smtp_server=f"127.0.0.1:{port}"))
    with Mailbox(port) as mailbox:
        for id, contact in (
            ("a", "nobody@example.org"),
            ("b", "ada@example.org\nBcc: eve@example.org"),
            ("c", "c@d.e"),
        ):
            job = Jobs(database).submit("handover", Submission(SPEC, {"contact": contact}, id=id))
            claim = Claim(database, job.number, 1)
            claim.take(0)
            claim.write({}, [reports.prepare(job, NewReport(Level.ERROR, "failed"))])
        reports.start()
        eventually(lambda: not waiting(database))
    reports.stop()
    assert [mail["To"] for mail in mailbox.mails] == ["c@d.e"]


def test_rabbitmq_and_email_reports_about_an_event_job_identify_the_event_and_the_job() -> None:
    event = {"type": "new_assembly", "genome": "homo_sapiens", "uri": "mysql://ada:s3cret@db/x"}
    spec = {"event": event, "process": "dump_dna", "job": "21", "hive": "mysql://db/hive"}
    told = for_amqp(
        kind="event", id="e1:dump_dna", spec=spec, progress=(1, 2), level=Level.INFO, message="runs", host="a"
    )
    assert (told["process"], told["resource"]) == ("event_processing", "homo_sapiens")
    assert told["params"] == {
        "process": "dump_dna",
        "job": "21",
        **event,
        "uri": "mysql://ada:***@db/x",
        "event_token": "e1:dump_dna",
        "progress_complete": 1,
        "progress_total": 2,
    }
    mail = for_mail(kind="event", id="e1:dump_dna", spec=spec, to="ada@example.org", message="Event failed")
    assert "genome: homo_sapiens\n" in mail["text"]
    assert "lockd event get dump_dna 21\n" in mail["text"]
    rejected = for_amqp(kind="event", id="", spec=event, progress=(0, 0), level=Level.ERROR, message="no", host="a")
    assert (rejected["resource"], rejected["params"]["type"]) == ("homo_sapiens", "new_assembly")
