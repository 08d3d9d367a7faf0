"""One channel, as events: which answer belongs to which request, and what a client left unsaid.

The broker answers the requests of a channel in their order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from ..wire.amqp import spec
from ..wire.amqp.reading import Command
from ..wire.amqp.spec import MethodRecord, method_name
from ..wire.properties import Properties
from . import events
from .events import Event, Origin, Sender

ANSWERS: dict[type, type | tuple[type, ...]] = {
    spec.ChannelOpen: spec.ChannelOpenOk,
    spec.ExchangeDeclare: spec.ExchangeDeclareOk,
    spec.ExchangeDelete: spec.ExchangeDeleteOk,
    spec.ExchangeBind: spec.ExchangeBindOk,
    spec.ExchangeUnbind: spec.ExchangeUnbindOk,
    spec.QueueDeclare: spec.QueueDeclareOk,
    spec.QueueDelete: spec.QueueDeleteOk,
    spec.QueuePurge: spec.QueuePurgeOk,
    spec.QueueBind: spec.QueueBindOk,
    spec.QueueUnbind: spec.QueueUnbindOk,
    spec.BasicConsume: spec.BasicConsumeOk,
    spec.BasicCancel: spec.BasicCancelOk,
    spec.BasicGet: (spec.BasicGetOk, spec.BasicGetEmpty),
}
"""The requests that become events when they are answered. All other methods do so at once."""


class ChannelRecorder:
    """Makes events of one channel. `origin` gives the fields that an event of now begins with."""

    def __init__(self, origin: Callable[[Sender], Origin], emit: Callable[[Event], object]) -> None:
        self.closed = False
        self._origin = origin
        self._listener = emit
        self._waiting: deque[MethodRecord] = deque()
        """Requests that are not answered, or stand behind such."""
        self._closing: Sender | None = None
        """Who closes it, until the other side agrees."""
        self._queue = ""
        """The queue that was declared last, which an empty name means."""
        self._consumers: dict[str, tuple[str, bool]] = {}
        """Queues by the tags of their consumers, and whether these do not ack."""
        self._confirming = False
        self._published = 0
        """How many publishes are counted for confirms."""

    def take(self, sender: Sender, command: Command) -> None:
        """A method came on this channel."""
        method = command.method
        if isinstance(method, spec.ChannelCloseOk):
            self.closed = True
        elif isinstance(method, spec.ChannelClose):
            if self._closing is None:
                self._closing = sender
                self._emit(closed_event(self._origin(sender), method))
        elif self._closing not in (None, sender):
            # Who closes a channel reads nothing more on it but the answer to that.
            return
        elif sender == "server":
            self._emit(self._from_server(command))
        elif type(method) in ANSWERS:
            self._waiting.append(method)
        else:
            self._emit(self._from_client(command))
        # A request that gets no answer counts when those before it have had theirs.
        while self._waiting and getattr(self._waiting[0], "nowait", False):
            self._emit(self._granted(self._waiting.popleft(), None))

    def _emit(self, event: Event | None) -> None:
        if event is not None:
            self._listener(event)

    def _from_client(self, command: Command) -> Event | None:
        """The event of a method that has no answer, or that counts from when it was sent."""
        origin = self._origin("client")
        match command.method:
            case spec.BasicPublish(exchange, routing_key, mandatory):
                self._published += self._confirming
                assert command.properties is not None
                return events.Published(
                    *origin, exchange, routing_key, mandatory, self._published, command.size,
                    command.properties, command.body,
                )  # fmt: skip
            case spec.BasicAck(tag, multiple):
                return events.Settled(*origin, tag, multiple, "ack", False)
            case spec.BasicNack(tag, multiple, requeue):
                return events.Settled(*origin, tag, multiple, "nack", requeue)
            case spec.BasicReject(tag, requeue):
                return events.Settled(*origin, tag, False, "reject", requeue)
            case spec.BasicRecover(requeue) | spec.BasicRecoverAsync(requeue):
                return events.Recovered(*origin, requeue)
            case spec.ConfirmSelect():
                self._confirming = True
                return events.Selected(*origin, "confirm")
            case spec.TxSelect():
                return events.Selected(*origin, "tx")
            case spec.TxCommit():
                return events.Transacted(*origin, "commit")
            case spec.TxRollback():
                return events.Transacted(*origin, "rollback")
        return None

    def _from_server(self, command: Command) -> Event | None:
        match command.method:
            case spec.BasicDeliver(consumer_tag):
                return self._delivery(command, *self._consumers.get(consumer_tag, ("", False)))
            case spec.BasicAck(number, multiple) | spec.BasicNack(number, multiple):
                accepted = isinstance(command.method, spec.BasicAck)
                return events.Confirmed(*self._origin("server"), number, multiple, accepted)
            case spec.BasicReturn(code, text, exchange, routing_key):
                return events.Returned(
                    *self._origin("server"), exchange, routing_key, code, text, *_content(command)
                )
            case spec.BasicCancel(consumer_tag):
                self._consumers.pop(consumer_tag, None)
                return events.Cancelled(*self._origin("server"), consumer_tag)
        return self._answered(command)

    def _answered(self, command: Command) -> Event | None:
        """The event of the first request that this answers; those before it get no answer."""
        for skipped, request in enumerate(self._waiting):
            if isinstance(command.method, ANSWERS[type(request)]):
                for _ in range(skipped + 1):
                    self._waiting.popleft()
                if isinstance(request, spec.BasicGet) and command.header is not None:
                    return self._delivery(command, request.queue or self._queue, request.no_ack)
                return self._granted(request, command.method)
        return None

    def _granted(self, request: MethodRecord, answer: Any) -> Event | None:  # noqa: C901 -- a table
        """The event of a request with its answer, which is None for one with `nowait`."""
        origin = self._origin("client")
        match request:
            case spec.ChannelOpen():
                return events.Opened(*origin)
            case spec.ExchangeDeclare():
                return events.ExchangeDeclared(
                    *origin, request.exchange, request.type, request.durable, request.auto_delete,
                    request.internal, request.arguments, request.passive,
                )  # fmt: skip
            case spec.ExchangeDelete(exchange):
                return events.ExchangeDeleted(*origin, exchange)
            case spec.QueueDeclare(queue, passive):
                server_named = not queue and not passive
                self._queue, messages, consumers = answer or (queue, 0, 0)
                return events.QueueDeclared(
                    *origin, self._queue, request.durable, request.exclusive, request.auto_delete,
                    request.arguments, passive, server_named, messages, consumers,
                )  # fmt: skip
            case spec.QueueDelete(queue):
                return events.QueueDeleted(*origin, queue or self._queue, *(answer or ()))
            case spec.QueuePurge(queue):
                return events.QueuePurged(*origin, queue or self._queue, *(answer or ()))
            case spec.QueueBind(queue, exchange, key) | spec.QueueUnbind(queue, exchange, key):
                kind = events.Bound if isinstance(request, spec.QueueBind) else events.Unbound
                # AMQP 0-9-1, queue.bind: without both names the key means the current queue, too.
                key = key if queue or key else self._queue
                return kind(*origin, exchange, queue or self._queue, True, key, request.arguments)
            case spec.ExchangeBind(to, source, key) | spec.ExchangeUnbind(to, source, key):
                kind = events.Bound if isinstance(request, spec.ExchangeBind) else events.Unbound
                return kind(*origin, source, to, False, key, request.arguments)
            case spec.BasicConsume():
                queue, tag = request.queue or self._queue, (answer or request).consumer_tag
                self._consumers[tag] = queue, request.no_ack
                return events.Consuming(
                    *origin, queue, tag, request.no_ack, request.exclusive, request.arguments
                )
            case spec.BasicCancel(consumer_tag):
                if answer is not None:  # else deliveries may still be on their way
                    self._consumers.pop(consumer_tag, None)
                return events.Cancelled(*origin, consumer_tag)
        return None

    def _delivery(self, command: Command, queue: str, no_ack: bool) -> Event:
        method: Any = command.method  # basic.deliver or basic.get-ok
        return events.Delivered(
            *self._origin("server"), queue, getattr(method, "consumer_tag", ""),
            method.delivery_tag, method.redelivered, method.exchange, method.routing_key,
            *_content(command), no_ack,
        )  # fmt: skip


def _content(command: Command) -> tuple[int, str, Properties | None, bytes | None]:
    """Size, message id, properties and body of what the broker sends."""
    properties = command.properties
    return command.size, (properties and properties.message_id) or "", properties, command.body


def closed_event(origin: Origin, method: spec.ChannelClose | spec.ConnectionClose) -> Event:
    """The event of a method that closes a channel or a connection."""
    about = method_name(method.class_id, method.method_id) if method.class_id else ""
    return events.Closed(*origin, method.reply_code, method.reply_text, about)
