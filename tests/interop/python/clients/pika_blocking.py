"""pika's BlockingConnection."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ....support.installed import require_module
from .base import Channel, ChannelClosed, Connection, ConnectionLost, Declared, Received, Returned

__all__ = ["BlockingChannel", "call", "connect", "properties_of", "received", "translated"]

pika = require_module("pika")


def connect(url: str) -> Connection:
    """Open a connection. Raises ConnectionLost."""
    return _Connection(url)


def translated(error: Exception) -> Exception:
    """Convert a pika exception to its equivalent in `base`."""
    if isinstance(error, pika.exceptions.ChannelClosed):
        return ChannelClosed(error.reply_code, error.reply_text)
    if isinstance(error, pika.exceptions.ConnectionClosed):
        return ConnectionLost(error.reply_code, error.reply_text)
    if isinstance(error, pika.exceptions.ProbableAccessDeniedError):
        return ConnectionLost(530, str(error))
    if isinstance(error, pika.exceptions.AMQPConnectionError):
        cause = next((each for each in error.args if isinstance(each, Exception)), None)
        return translated(cause) if cause is not None else ConnectionLost(0, repr(error))
    return error


def properties_of(properties: Any) -> dict[str, Any]:
    """Return the properties that are set."""
    return {key: value for key, value in vars(properties).items() if value is not None}


def received(method: Any, properties: Any, body: bytes) -> Received:
    """Convert a delivery or a `basic.get` reply."""
    return Received(
        body,
        method.exchange,
        method.routing_key,
        method.redelivered,
        method.delivery_tag,
        properties_of(properties),
    )


def call(function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    """Call a pika function and translate its exceptions."""
    try:
        return function(*arguments, **named)
    except pika.exceptions.ChannelWrongStateError as error:
        # If a `Connection`'s thread processes the close first, only the channel stores the reason.
        channel = getattr(getattr(function, "__self__", None), "_channel", None)
        raise translated(getattr(channel, "_closing_reason", None) or error) from error
    except pika.exceptions.AMQPError as error:
        raise translated(error) from error


class _Connection(Connection):
    def __init__(self, url: str) -> None:
        parameters = pika.URLParameters(url)
        self.inner = call(pika.BlockingConnection, parameters)

    def open_channel(self) -> Channel:
        return BlockingChannel(self, call(self.inner.channel))

    def pump(self, timeout: float) -> None:
        call(self.inner.process_data_events, time_limit=timeout)

    def close(self) -> None:
        if self.inner.is_open:
            call(self.inner.close)


class BlockingChannel(Channel):
    """A channel whose calls block until the reply arrives."""

    unsupported = frozenset({"header float"})

    def __init__(self, connection: Connection, inner: Any) -> None:
        super().__init__(connection)
        self.inner = inner
        inner.add_on_cancel_callback(self._on_cancel)
        inner.add_on_return_callback(self._on_return)

    def on_change(self) -> None:
        """Signal an event. Adapters whose callbacks run in another thread override this."""

    def _on_cancel(self, frame: Any) -> None:
        self.cancelled.append(frame.method.consumer_tag)
        self.on_change()

    def _on_return(self, _channel: Any, method: Any, _properties: Any, body: bytes) -> None:
        back = Returned(method.reply_code, method.exchange, method.routing_key, body)
        self.returns.append(back)
        self.on_change()

    def declare_exchange(self, name: str, kind: str, arguments: dict[str, Any] | None) -> None:
        call(self.inner.exchange_declare, name, kind, arguments=arguments)

    def bind_exchange(self, destination: str, source: str, key: str) -> None:
        call(self.inner.exchange_bind, destination, source, key)

    def delete_exchange(self, name: str) -> None:
        call(self.inner.exchange_delete, name)

    def declare_queue(
        self,
        name: str,
        *,
        durable: bool = False,
        exclusive: bool = False,
        arguments: dict[str, Any] | None = None,
    ) -> Declared:
        done = call(
            self.inner.queue_declare,
            name,
            durable=durable,
            exclusive=exclusive,
            arguments=arguments,
        ).method
        return Declared(done.queue, done.message_count, done.consumer_count)

    def declare_passive(self, name: str) -> Declared:
        done = call(self.inner.queue_declare, name, passive=True).method
        return Declared(done.queue, done.message_count, done.consumer_count)

    def bind_queue(
        self, queue: str, exchange: str, key: str, arguments: dict[str, Any] | None = None
    ) -> None:
        call(self.inner.queue_bind, queue, exchange, key, arguments)

    def purge_queue(self, name: str) -> int:
        return int(call(self.inner.queue_purge, name).method.message_count)

    def delete_queue(self, name: str) -> int:
        return int(call(self.inner.queue_delete, name).method.message_count)

    def confirm(self) -> None:
        call(self.inner.confirm_delivery)

    def publish(
        self,
        exchange: str,
        key: str,
        body: bytes,
        properties: dict[str, Any] | None = None,
        *,
        mandatory: bool = False,
    ) -> Returned | None:
        sent = pika.BasicProperties(**(properties or {}))
        try:
            call(self.inner.basic_publish, exchange, key, body, sent, mandatory)
        except pika.exceptions.UnroutableError as error:
            (message,) = error.messages
            method = message.method
            return Returned(method.reply_code, method.exchange, method.routing_key, message.body)
        return None

    def get(self, queue: str) -> Received | None:
        method, properties, body = call(self.inner.basic_get, queue)
        return None if method is None else received(method, properties, body)

    def prefetch(self, count: int) -> None:
        call(self.inner.basic_qos, prefetch_count=count)

    def consume(self, queue: str, *, no_ack: bool = False) -> str:
        def on_message(_channel: Any, method: Any, properties: Any, body: bytes) -> None:
            self.inbox.append(received(method, properties, body))
            self.on_change()

        return str(call(self.inner.basic_consume, queue, on_message, auto_ack=no_ack))

    def cancel(self, consumer: str) -> None:
        call(self.inner.basic_cancel, consumer)

    def ack(self, tag: int, *, multiple: bool = False) -> None:
        call(self.inner.basic_ack, tag, multiple)

    def nack(self, tag: int, *, requeue: bool, multiple: bool = False) -> None:
        call(self.inner.basic_nack, tag, multiple, requeue)

    def reject(self, tag: int, *, requeue: bool) -> None:
        call(self.inner.basic_reject, tag, requeue)

    def tx_select(self) -> None:
        call(self.inner.tx_select)

    def tx_commit(self) -> None:
        call(self.inner.tx_commit)

    def tx_rollback(self) -> None:
        call(self.inner.tx_rollback)

    def close(self) -> None:
        call(self.inner.close)
