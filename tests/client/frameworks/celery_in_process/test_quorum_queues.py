"""Tests the messages that are published for RabbitMQ's quorum queues. test_celery_workers.py uses a real broker."""

import pytest
from celery.app import base
from celery.worker.request import Request
from kombu.entity import Exchange, Queue
from kombu.messaging import Producer

from lockd_client.celery import LockedTask, UniqueTask

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("how", ["postponed", "retried"])
@pytest.mark.parametrize("key", ["celery", "prices", "prices.import"])
def test_delayed_message_keeps_its_routing_key_and_loses_the_brokers_headers(broker, other, monkeypatch, key, how):
    job = broker.task(LockedTask, lock_name="a", lock_retry_delay=0.2, max_retries=None)(
        lambda self: self.retry(countdown=0.2)
    )
    job.delay()
    (message,) = broker.take()
    for name in ("celery", "prices"):
        queue = Queue(name, Exchange("shop", "topic"), name, queue_arguments={"x-queue-type": "quorum"})
        broker.app.amqp.queues.add(queue)
    sent = []
    monkeypatch.setattr(Producer, "publish", lambda _self, _body, **options: sent.append(options))
    monkeypatch.setattr(base, "detect_quorum_queues", lambda *_: (True, "celery"))
    one_second = "0." * 27 + "1."
    message.delivery_info.update(exchange="shop", routing_key=key)
    with other.lock("a" if how == "postponed" else "b"):
        for _ in range(3):
            Request(message, app=broker.app).execute()
            published = sent.pop()
            assert published["routing_key"] == one_second + key
            assert [name for name in published["headers"] if name.startswith("x-")] == []
            message.headers = published["headers"] | {"x-death": [{"count": 1}], "x-first-death-queue": "delayed"}
            message.delivery_info.update(exchange="celery_delayed_delivery", routing_key=one_second + key)


def test_duplicate_call_without_a_countdown_needs_no_delay_queue(broker):
    runs = []
    job = broker.task(UniqueTask)(lambda self: runs.append(1))
    broker.app.amqp.queues.add(Queue("prices", queue_arguments={"x-queue-type": "quorum"}))
    first = job.delay()
    (original,) = broker.take()
    assert job.delay().id == first.id
    (stand_in,) = broker.take()
    assert stand_in.headers["eta"] is None
    broker.deliver(stand_in)
    broker.deliver(original)
    assert runs == [1]
