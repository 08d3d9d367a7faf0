"""The calls that a conversation makes over AMQP, with pika."""

from __future__ import annotations

from datetime import datetime
from decimal import Decimal

import pika

from ...support.waiting import TIMEOUT, wait_until


class AmqpSide:
    """A connection whose public methods are the functions of `amqp>` lines."""

    def __init__(self, port: int, vhost: str) -> None:
        self._connection = pika.BlockingConnection(
            pika.ConnectionParameters("127.0.0.1", port, vhost, stack_timeout=TIMEOUT)
        )
        self._open_channel()

    def evaluate(self, call: str) -> str | None:
        """Return the result of a call as text, or the reply text if it closes the channel."""
        names = {name: getattr(self, name) for name in vars(AmqpSide)}
        try:
            result = eval(call, {**names, "Decimal": Decimal, "datetime": datetime})
        except pika.exceptions.ChannelClosedByBroker as error:
            self._open_channel()
            return error.reply_text
        return None if result is None else str(result)

    def declare(self, queue, durable=True, auto_delete=False, **arguments):
        """Declare a queue, which fails if it exists with other parameters or arguments."""
        arguments = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
        self._channel.queue_declare(queue, False, durable, False, auto_delete, arguments)

    def delete(self, queue):
        self._channel.queue_delete(queue)

    def exchange(self, name, kind, **options):
        self._channel.exchange_declare(name, kind, **options)

    def bind(self, queue, exchange, key, arguments=None):
        self._channel.queue_bind(queue, exchange, key, arguments)

    def publish(self, exchange, key, body="", **properties):
        self._channel.basic_publish(exchange, key, body, pika.BasicProperties(**properties))

    def ready(self, queue):
        """Return the number of ready messages."""
        return self._channel.queue_declare(queue, passive=True).method.message_count

    def get(self, queue):
        """Wait for a message, and return its exchange, routing key, body and properties."""

        def attempt():
            found = self._channel.basic_get(queue, auto_ack=True)
            return found[0] and found

        method, properties, body = wait_until(attempt, f"a message in {queue}", timeout=TIMEOUT)
        properties.headers = properties.headers and dict(sorted(properties.headers.items()))
        present = {name: value for name, value in vars(properties).items() if value is not None}
        return method.exchange, method.routing_key, body, present

    def close(self) -> None:
        self._connection.close()

    def _open_channel(self) -> None:
        self._channel = self._connection.channel()
        self._channel.confirm_delivery()
