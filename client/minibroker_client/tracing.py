"""Traces with OpenTelemetry: spans of publishing, receiving and processing, across processes.

They are put around methods of the client when `Tracing.instrument` is called, which the command
`opentelemetry-instrument` does by itself: a program that does not trace pays nothing. A message
carries its context in the header `traceparent`.

Source: OpenTelemetry's semantic conventions for messaging, and for RabbitMQ.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from inspect import isawaitable, signature
from typing import Any

from opentelemetry import propagate, trace
from opentelemetry.trace import Span, SpanKind, TracerProvider

from .aio.async_channel import Channel as AsyncChannel
from .aio.async_producer import Producer as AsyncProducer
from .aio.async_queue import QueueIterator
from .aio.backlog import ConsumerCallback
from .channel import Channel
from .consumer import Consumer
from .producer import Producer
from .simple import SimpleBase
from .transport.base import Delivery

__all__ = ["Tracing", "processing"]

Method = Any
"""A method of the client, as it is and as it is traced."""
_asked = threading.local()
"""`one_by_one`: whether this thread starts a consumer of which messages are asked for."""
_tracer = trace.get_tracer("minibroker_client")


# -- spans


def _attributes(kind: str, exchange: str, routing_key: str, queue: str = "") -> dict[str, Any]:
    place = ":".join(filter(None, (exchange, routing_key, queue))) or "amq.default"
    attributes: dict[str, Any] = {
        "messaging.system": "rabbitmq",
        "messaging.operation.name": "publish" if kind == "send" else kind,
        "messaging.operation.type": kind,
        "messaging.destination.name": place,
    }
    if routing_key:
        attributes["messaging.rabbitmq.destination.routing_key"] = routing_key
    return attributes


def _ids(message_id: str | None, correlation_id: str | None) -> dict[str, str]:
    ids = {"messaging.message.id": message_id, "messaging.message.conversation_id": correlation_id}
    return {name: value for name, value in ids.items() if value}


def _start(kind: str, delivery: Delivery, channel: Any) -> Span:
    """A span of a message that came, within the trace of who published it."""
    message = delivery.message
    properties = message.properties
    consumer = delivery.consumer
    started = None if consumer is None else channel.consumers.get(consumer.tag)
    queue = "" if started is None else started.queue
    attributes = _attributes(kind, message.exchange, message.routing_key, queue)
    attributes["messaging.message.body.size"] = len(message.body)
    if delivery.tag:
        attributes["messaging.rabbitmq.message.delivery_tag"] = delivery.tag
    attributes |= _ids(properties.message_id, properties.correlation_id)
    headers = properties.headers or {}
    texts = {name: value for name, value in headers.items() if isinstance(value, str)}
    return _tracer.start_span(
        f"{kind} {attributes['messaging.destination.name']}",
        propagate.extract(texts),
        SpanKind.CONSUMER if kind == "process" else SpanKind.CLIENT,
        attributes,
    )


@contextmanager
def processing(message: Any) -> Iterator[Span]:
    """A span for what is done with a message that was asked for: by `get`, or in a loop.

    Callbacks have theirs by themselves.
    """
    span = _start("process", message._delivery, message.channel)
    with trace.use_span(span, end_on_exit=True):
        yield span


def _received(message: Any) -> Any:
    """A span for a message that the application asked for; one, though traced methods nest."""
    if message is not None and not hasattr(message, "_has_span"):
        message._has_span = True
        _start("receive", message._delivery, message.channel).end()
    return message


# -- methods


@contextmanager
def _publishing(method: Method, *args: Any, **options: Any) -> Iterator[Any]:
    """A span around a publish. Gives its arguments, with the context in the headers."""
    given = signature(method).bind(*args, **options)
    said = given.arguments
    producer = getattr(said["self"], "_encoder", said["self"])
    exchange = said.get("exchange") or producer.exchange
    key = said.get("routing_key")
    key = producer.routing_key if key is None else key
    attributes = _attributes("send", getattr(exchange, "name", exchange), key)
    attributes |= _ids(said.get("message_id"), said.get("correlation_id"))
    name = f"publish {attributes['messaging.destination.name']}"
    with _tracer.start_as_current_span(name, kind=SpanKind.PRODUCER, attributes=attributes):
        said["headers"] = headers = dict(said.get("headers") or {})
        propagate.inject(headers)
        yield given


def _publish(method: Method) -> Method:
    def publish(*args: Any, **options: Any) -> None:
        with _publishing(method, *args, **options) as given:
            method(*given.args, **given.kwargs)

    return publish


def _publish_async(method: Method) -> Method:
    async def publish(*args: Any, **options: Any) -> None:
        with _publishing(method, *args, **options) as given:
            await method(*given.args, **given.kwargs)

    return publish


def _get(method: Method) -> Method:
    def get(*args: Any, **options: Any) -> Any:
        return _received(method(*args, **options))

    return get


def _get_async(method: Method) -> Method:
    async def get(*args: Any, **options: Any) -> Any:
        return _received(await method(*args, **options))

    return get


def _consume_ahead(method: Method) -> Method:
    def consume(*args: Any, **options: Any) -> None:
        _asked.one_by_one = True
        try:
            method(*args, **options)
        finally:
            _asked.one_by_one = False

    return consume


def _receiver(method: Method) -> Method:
    def receiver(consumer: Consumer, no_ack: bool) -> Callable[[Delivery], None]:
        receive: Callable[[Delivery], None] = method(consumer, no_ack)
        if getattr(_asked, "one_by_one", False):
            return receive

        def process(delivery: Delivery) -> None:
            span = _start("process", delivery, consumer.channel)
            with trace.use_span(span, end_on_exit=True):
                receive(delivery)

        return process

    return receiver


def _callback_init(method: Method) -> Method:
    def init(callback: ConsumerCallback, function: Callable[[Any], object], *args: Any) -> None:
        def process(message: Any) -> object:
            span = _start("process", message._delivery, message.channel)
            with trace.use_span(span):
                try:
                    result = function(message)
                except BaseException:
                    span.end()
                    raise
            if result is not None and isawaitable(result):
                return _awaited(span, result)
            span.end()
            return result

        method(callback, process, *args)

    return init


async def _awaited(span: Span, result: Awaitable[object]) -> object:
    with trace.use_span(span, end_on_exit=True):
        return await result


METHODS: tuple[tuple[type, str, Callable[[Method], Method]], ...] = (
    (Producer, "publish", _publish),
    (Consumer, "_receiver", _receiver),
    (Consumer, "_consume_ahead", _consume_ahead),
    (Consumer, "_asked_for", _get),
    (Channel, "get", _get),
    (SimpleBase, "get", _get),
    (AsyncProducer, "publish", _publish_async),
    (AsyncChannel, "get", _get_async),
    (QueueIterator, "__anext__", _get_async),
    (ConsumerCallback, "__init__", _callback_init),
)
"""What is traced, and how."""


class Tracing:
    """Begins and ends traces of the client, for all that is made afterwards in this process.

    OpenTelemetry finds it by the entry point `opentelemetry_instrumentor`.
    """

    def instrument(self, *, tracer_provider: TracerProvider | None = None, **_: object) -> None:
        """Begin. Twice is as once.

        Args:
            tracer_provider: where spans go; None: to the one of the process.
            _: what OpenTelemetry says to all that it begins.
        """
        global _tracer  # noqa: PLW0603 -- of the process, as the methods are
        _tracer = trace.get_tracer("minibroker_client", tracer_provider=tracer_provider)
        for owner, name, traced in METHODS:
            method = getattr(owner, name)
            if not hasattr(method, "_untraced"):
                wrapper: Method = wraps(method)(traced(method))
                wrapper._untraced = method
                setattr(owner, name, wrapper)

    def uninstrument(self, **_: object) -> None:
        """End. Consumers that were started meanwhile are traced on."""
        for owner, name, _traced in METHODS:
            method = getattr(owner, name)
            setattr(owner, name, getattr(method, "_untraced", method))
