"""Converts one channel's methods to events: pairs replies with requests and resolves empty names.

The broker replies to a channel's requests in order.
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

REPLIES: dict[type, type | tuple[type, ...]] = {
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
"""The requests that become events once they are answered. All other methods do so immediately."""
_REPLY_TYPES = tuple(REPLIES.values())


class ChannelRecorder:
    """A recorder for one channel. `origin` returns the common leading fields of a new event."""

    def __init__(self, origin: Callable[[Sender], Origin], emit: Callable[[Event], object]) -> None:
        self.closed = False
        self._origin = origin
        self._listener = emit
        self._waiting: deque[MethodRecord] = deque()
        """The unanswered requests, and any `nowait` requests queued behind them."""
        self._closing: Sender | None = None
        """The side that sent `channel.close`, until the other side confirms it."""
        self._queue = ""
        """The most recently declared queue, which an empty queue name refers to."""
        self._consumers: dict[str, tuple[str, bool]] = {}
        """The queue and `no_ack` flag of each consumer tag."""
        self._confirming = False
        self._published = 0
        """The number of publishes since confirm mode was enabled."""

    def handle(self, sender: Sender, command: Command) -> None:
        """Process a method that was sent on this channel."""
        method = command.method
        if isinstance(method, spec.ChannelCloseOk):
            self.closed = True
        elif isinstance(method, spec.ChannelClose):
            if self._closing is None:
                self._closing = sender
                self._emit(closed_event(self._origin(sender), method))
        elif self._closing not in (None, sender):
            # The side that closes a channel discards everything on it except the close reply.
            return
        elif sender == "server":
            self._emit(self._from_server(command))
        elif type(method) in REPLIES:
            self._waiting.append(method)
        else:
            self._emit(self._from_client(command))
        # A `nowait` request takes effect once all earlier requests have been answered.
        while self._waiting and getattr(self._waiting[0], "nowait", False):
            self._emit(self._request_event(self._waiting.popleft(), None))

    def _emit(self, event: Event | None) -> None:
        if event is not None:
            self._listener(event)

    def _from_client(self, command: Command) -> Event | None:
        """Return the event for a method that has no reply or takes effect when it is sent."""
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
                queue, no_ack = self._consumers.get(consumer_tag, ("", False))
                return self._delivery(command, queue, no_ack, consumer_tag)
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
        return self._match_reply(command)

    def _match_reply(self, command: Command) -> Event | None:
        """Match a reply to the oldest pending request that it can answer, discarding older
        requests.

        Return the event to record, or `None`.
        """
        if not isinstance(command.method, _REPLY_TYPES):
            return None  # such as `basic.qos-ok`, which must not scan all pending requests
        for skipped, request in enumerate(self._waiting):
            if isinstance(command.method, REPLIES[type(request)]):
                for _ in range(skipped + 1):
                    self._waiting.popleft()
                if isinstance(request, spec.BasicGet) and command.header is not None:
                    return self._delivery(command, request.queue or self._queue, request.no_ack)
                return self._request_event(request, command.method)
        return None

    def _request_event(self, request: MethodRecord, reply: Any) -> Event | None:  # noqa: C901 -- a table
        """Return the event for a request and its reply, which is `None` with `nowait`."""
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
                self._queue, messages, consumers = reply or (queue, 0, 0)
                return events.QueueDeclared(
                    *origin, self._queue, request.durable, request.exclusive, request.auto_delete,
                    request.arguments, passive, server_named, messages, consumers,
                )  # fmt: skip
            case spec.QueueDelete(queue):
                return events.QueueDeleted(*origin, queue or self._queue, *(reply or ()))
            case spec.QueuePurge(queue):
                return events.QueuePurged(*origin, queue or self._queue, *(reply or ()))
            case spec.QueueBind(queue, exchange, key) | spec.QueueUnbind(queue, exchange, key):
                kind = events.Bound if isinstance(request, spec.QueueBind) else events.Unbound
                # AMQP 0-9-1, queue.bind: if queue and key are both empty, the key is the current
                # queue's name too.
                key = key if queue or key else self._queue
                return kind(*origin, exchange, queue or self._queue, True, key, request.arguments)
            case spec.ExchangeBind(to, source, key) | spec.ExchangeUnbind(to, source, key):
                kind = events.Bound if isinstance(request, spec.ExchangeBind) else events.Unbound
                return kind(*origin, source, to, False, key, request.arguments)
            case spec.BasicConsume():
                queue, tag = request.queue or self._queue, (reply or request).consumer_tag
                self._consumers[tag] = queue, request.no_ack
                return events.Consuming(
                    *origin, queue, tag, request.no_ack, request.exclusive, request.arguments
                )
            case spec.BasicCancel(consumer_tag):
                if reply is not None:  # with nowait, deliveries may still be in flight
                    self._consumers.pop(consumer_tag, None)
                return events.Cancelled(*origin, consumer_tag)
        return None

    def _delivery(
        self, command: Command, queue: str, no_ack: bool, consumer_tag: str = ""
    ) -> Event:
        method: Any = command.method  # basic.deliver or basic.get-ok
        return events.Delivered(
            *self._origin("server"), queue, consumer_tag, method.delivery_tag, method.redelivered,
            method.exchange, method.routing_key, *_content(command), no_ack,
        )  # fmt: skip


def _content(command: Command) -> tuple[int, str, Properties | None, bytes | None]:
    """Return the size, message id, properties and body of a message from the broker."""
    properties = command.properties
    return command.size, (properties and properties.message_id) or "", properties, command.body


def closed_event(origin: Origin, method: spec.ChannelClose | spec.ConnectionClose) -> Event:
    """Return the event for a `channel.close` or `connection.close`."""
    about = method_name(method.class_id, method.method_id) if method.class_id else ""
    return events.Closed(*origin, method.reply_code, method.reply_text, about)
