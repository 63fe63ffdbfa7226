"""Tests that queued reports are sent in order and by one sender, and are kept until the broker has confirmed them."""

import threading
from contextlib import nullcontext
from unittest.mock import Mock

import pytest
from amqp.exceptions import AccessRefused, MessageNacked, PreconditionFailed

from lockd.workflows.jobs.claims import Delivery, enqueue_deliveries
from lockd.workflows.reports import Reports, rabbitmq
from lockd.workflows.reports.outbox import Item, Outbox, PermanentError, TemporaryError
from lockd.workflows.reports.sender import ReportSender
from lockd.workflows.settings import CommonSettings

BROKER = "memory://"
ITEM = Item(1, {"report_type": "INFO"}, 0)


@pytest.fixture
def outbox(database):
    """Returns a queue of three reports, numbered from 0."""
    with database.writing() as connection:
        enqueue_deliveries(connection, [Delivery("amqp", {"number": number}) for number in range(3)])
    return Outbox(database, "amqp")


@pytest.fixture
def kombu(monkeypatch):
    """Replaces the AMQP library. test_reports.py has the tests that need a real broker."""
    library = Mock()
    monkeypatch.setattr(rabbitmq, "Connection", library.Connection)
    monkeypatch.setattr(rabbitmq, "Producer", library.Producer)
    return library


def test_sender_keeps_the_order_and_skips_a_report_that_another_has_just_leased(database, outbox, monkeypatch):
    monkeypatch.setattr("lockd.workflows.reports.outbox.LEASE_MS", 86_400_000)
    sent = []

    def connect():
        assert outbox.lease(outbox.due()[1])
        return nullcontext(lambda item: sent.append(item.content["number"]))

    ReportSender(database, CommonSettings(jobs_uri=""))._drain(outbox, connect, threading.Semaphore())
    assert sent == [0, 2]


def test_mail_sender_does_not_take_the_reports_for_the_broker(database, outbox):
    assert Outbox(database, "mail").due() == []


def test_rejected_submission_is_queued_for_the_broker(database):
    Reports(database, CommonSettings(jobs_uri="", report_server=BROKER)).reject("handover", {}, "it has no contact")
    assert [item.content["report_type"] for item in Outbox(database, "amqp").due()] == ["ERROR"]


def test_report_is_published_as_a_persistent_message_with_publisher_confirms(kombu):
    with rabbitmq.connect(BROKER, "reports") as send:
        send(ITEM)
    assert kombu.Connection.call_args.kwargs["transport_options"]["confirm_publish"]
    assert kombu.Producer().publish.call_args.kwargs["delivery_mode"] == 2


@pytest.mark.parametrize(
    ("refusal", "error"),
    [(MessageNacked, TemporaryError), (AccessRefused, TemporaryError), (PreconditionFailed, PermanentError)],
)
def test_report_is_given_up_only_if_the_broker_can_never_accept_it(kombu, refusal, error):
    kombu.Producer().publish.side_effect = refusal
    with rabbitmq.connect(BROKER, "reports") as send, pytest.raises(error):
        send(ITEM)
