"""Prepares a delayed message for RabbitMQ's quorum queues.

With those, Celery sends a countdown through a chain of delay queues. It puts the whole seconds in front of the routing
key, and RabbitMQ adds headers in each queue. Neither must be there when the message is published again.
"""

import math
import re
from typing import Any

from kombu.entity import Exchange, Queue

_DELAY_PREFIX = re.compile(r"^(?:(?:[01]\.){28})+")
_BROKER_HEADERS = ("x-death", "x-first-death-", "x-last-death-", "x-delivery-count")
"""RabbitMQ before 4.0.1 discards a message whose headers say that it has been in the same delay queue before."""


def are_used(app: Any) -> bool:
    """Returns whether the application has a quorum queue, so that Celery sends countdowns through its delay queues."""
    return any((queue.queue_arguments or {}).get("x-queue-type") == "quorum" for queue in app.amqp.queues.values())


def prepare(app: Any, options: dict[str, Any]) -> dict[str, Any]:
    """Returns the options of `apply_async()` in a form that reaches the right queue, however often it is delayed."""
    if not are_used(app):
        return options
    options, queues = dict(options), list(app.amqp.queues.values())
    if headers := options.get("headers"):
        options["headers"] = {key: value for key, value in headers.items() if not key.startswith(_BROKER_HEADERS)}
    if options.get("countdown"):
        options["countdown"] = math.ceil(options["countdown"])  # Celery rounds down, and then refuses 0.
    exchange, given = options.get("exchange"), options.get("routing_key")
    if given and exchange and isinstance(exchange, str):
        key = options["routing_key"] = _DELAY_PREFIX.sub("", given)
        if not options.get("queue") and (key != given or exchange in _topic_exchanges(queues)):
            # Celery takes the routing key of a delayed message from its queue, which would be the default one.
            options["queue"] = Queue(key, Exchange(exchange, "topic", no_declare=True), key, no_declare=True)
    return options


def _topic_exchanges(queues: list[Any]) -> set[str]:
    exchanges = [each.exchange for queue in queues for each in (queue, *queue.bindings)]
    return {exchange.name for exchange in exchanges if exchange and exchange.type == "topic"}
