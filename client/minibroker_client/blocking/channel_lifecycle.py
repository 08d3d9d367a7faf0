"""The state of a blocking channel, on which its publisher and its transactions are built."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol, cast

from minibroker.common.interrupts import interruptible
from minibroker.wire.amqp.spec import BasicConsume, QueueDeclare

from ..exceptions import MessageReturned
from ..lifecycle.channel import ChannelFacade, ChannelLifecycle, ChannelState
from ..lifecycle.connection import ConnectionState
from ..lifecycle.consumers import StartedConsumer, change_prefetch
from ..lifecycle.declarations import QUEUE_TYPE
from ..lifecycle.deliveries import BufferedMessage
from ..lifecycle.pulling import has_limit
from ..lifecycle.restarting import end_slow_start
from ..lifecycle.slow_start import MIN_BACKLOG, SlowStart, needs_slow_start
from ..message import returned_error
from ..transport.base import Arguments, ClientChannel, Delivery, Returned, own_tag
from ..transport.deadlines import ReplyDeadline
from ..transport.steps import run
from .engine import Engine, Lifecycle

FAILED = ChannelState.FAILED  # a module constant is several times faster than an enum attribute


class BlockingFacade(ChannelFacade, Protocol):
    """The blocking `Channel`, which also has the application's callbacks for returned messages."""

    events: dict[str, set[Callable[..., object]]]


class BlockingChannelLifecycle(ChannelLifecycle):
    """The state of a blocking channel. It also implements the outbox's `Publisher`."""

    facade: BlockingFacade
    transport: ClientChannel

    def __init__(self, facade: BlockingFacade, engine: Engine) -> None:
        self.engine = engine
        self.session: Lifecycle = engine.lifecycle
        """The lifecycle of the connection. The engine has another one after `Connection.close`."""
        super().__init__(facade, self.session, confirming=False)

    @property
    def channel_id(self) -> int:
        """The channel number."""
        return self.transport.channel_id

    @property
    def usable_transport(self) -> ClientChannel:
        """The transport channel, reopened first if an error has closed it."""
        if self.state is FAILED:
            self.engine.reopen(self.session, self)
        return self.transport

    def plan_slow_start(self, queue: str, arguments: Arguments = None) -> SlowStart | None:
        """Return the `SlowStart` for a new callback consumer with acks, if it needs one.

        `arguments` describe a queue that the connection has not declared.
        """
        if has_limit(self.prefetch):
            return None
        is_declared = self.declaration_of(queue) is not None
        described: QueueDeclare | None
        if not is_declared and arguments and QUEUE_TYPE in arguments:
            described, is_declared = QueueDeclare(queue, arguments=arguments), True
        else:
            described = run(self.describe(queue, MIN_BACKLOG))
        return SlowStart() if needs_slow_start(queue, described, is_declared) else None

    def before_slow_callback(
        self, slow_start: SlowStart, delivery: Delivery, message: BufferedMessage
    ) -> None:
        """End a slow start for a new message, or have the next `drain_events` continue it."""
        if not delivery.redelivered and delivery.consumer is not None:
            with ReplyDeadline(0):
                run(end_slow_start(self, own_tag(delivery.consumer.tag)))
        if not slow_start.is_over:
            slow_start.latest = message
            self.session.on_consumers_interrupted()

    def start_consumer(self, raw: ClientChannel, consumer: StartedConsumer, tag: str) -> str:
        """Start a consumer with its own prefetch limit. The channel keeps its limits."""
        if consumer.prefetch == self.prefetch:
            return cast("str", consumer.start(raw, tag))
        socket = raw.socket_channel
        if socket is not None and not (self.prefetch or consumer.arguments or consumer.exclusive):
            method = BasicConsume(consumer.queue, tag, no_ack=consumer.no_ack)
            return cast(
                "str", socket.consume_with_prefetch(method, consumer.callback, consumer.limit)
            )
        try:
            run(change_prefetch(raw, self.prefetch, consumer.prefetch))
            return cast("str", consumer.start(raw, tag))
        finally:
            if not raw.closed:
                run(change_prefetch(raw, consumer.prefetch, self.prefetch))

    def excluding_recovery(self) -> AbstractContextManager[object]:
        """Return a context for a call whose effect is recorded, to be restored after a reconnect.

        An outbox's thread may be reconnecting. It would miss a call that it is about to replay.
        """
        is_down = self.transport.lost or self.session.state is not ConnectionState.OPEN
        has_outbox = self.engine.connection.buffer is not None
        return self.engine.lock if is_down and has_outbox else nullcontext()

    @property
    def has_return_callbacks(self) -> bool:
        """Whether the application handles returned messages with a callback."""
        return bool(self.facade.events["basic_return"])

    def dispatch_return(self, returned: Returned) -> MessageReturned | None:
        """Pass a returned message to the callbacks, or return its error if there are none."""
        return self.call_return_callbacks(returned_error(returned))

    @interruptible
    def call_return_callbacks(self, error: MessageReturned) -> MessageReturned | None:
        """Call the return callbacks, or return the error if there are none."""
        callbacks = tuple(self.facade.events["basic_return"])
        for callback in callbacks:
            callback(error, error.exchange, error.routing_key, error.message)
        return None if callbacks else error
