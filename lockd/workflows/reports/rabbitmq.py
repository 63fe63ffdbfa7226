"""Publishes reports to a RabbitMQ exchange, and classifies the broker's errors as AMQP 0-9-1 defines them."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from amqp.exceptions import AccessRefused, ContentTooLarge, MessageNacked, PreconditionFailed
from kombu.connection import Connection
from kombu.exceptions import EncodeError
from kombu.messaging import Producer

from lockd.workflows.reports.formats import routing_key
from lockd.workflows.reports.outbox import Item, PermanentError, TemporaryError

TIMEOUT_S: Final = 10.0


@contextmanager
def connect(server: str, exchange: str) -> Iterator[Callable[[Item], None]]:
    """Connects to the broker and yields a function that publishes one item and waits for the confirmation."""
    options = {"confirm_publish": True, "read_timeout": TIMEOUT_S, "write_timeout": TIMEOUT_S}
    connection = Connection(server, connect_timeout=TIMEOUT_S, transport_options=options)
    try:
        connection.connect()
        _declare(connection, exchange)
        yield _Publisher(connection, exchange).send
        connection.release()
    finally:
        connection.collect()  # drops the socket without a closing handshake, which a blocked broker would not answer


def _declare(connection: Connection, exchange: str) -> None:
    """Creates the exchange. An existing one is used even if it has other properties or we may not configure it."""
    channel: Any = connection.channel()
    try:
        channel.exchange_declare(exchange, "topic", durable=True, auto_delete=False)
    except PreconditionFailed, AccessRefused:
        channel = connection.channel()
        channel.exchange_declare(exchange, "topic", passive=True)
    channel.close()


class _Publisher:
    def __init__(self, connection: Connection, exchange: str) -> None:
        self._connection, self._exchange = connection, exchange
        self._channel: Any = connection.channel()

    def send(self, item: Item) -> None:
        try:
            Producer(self._channel, auto_declare=False).publish(
                item.content,
                exchange=self._exchange,
                routing_key=routing_key(item.content),
                serializer="json",
                delivery_mode=2,
                timeout=TIMEOUT_S,
                confirm_timeout=TIMEOUT_S,
            )
        except (EncodeError, KeyError) as error:
            raise PermanentError(f"the report cannot be encoded: {error!r}") from error
        except MessageNacked as error:
            raise TemporaryError("RabbitMQ rejected the message (basic.nack); a queue may be full") from error
        except PreconditionFailed as error:  # the message exceeds max_message_size, for example
            self._replace_channel()
            raise PermanentError(f"RabbitMQ refused the message: {error}") from error
        except (ContentTooLarge, AccessRefused) as error:  # memory may be freed, and a permission may be granted
            self._replace_channel()
            raise TemporaryError(f"RabbitMQ refused the message: {error}") from error

    def _replace_channel(self) -> None:
        """Opens a new channel. The broker closes a channel after an error, and with it ends publisher confirms."""
        self._channel.close()
        self._channel = self._connection.channel()
