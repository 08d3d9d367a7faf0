"""The channel of the asyncio client, with the same operations as `minibroker_client.Channel`.

Methods that need a reply from the broker are coroutines. `ack`, `nack` and `reject` are plain
methods.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from minibroker.wire.amqp import spec

from ..exceptions import (
    AMQPError,
    ChannelException,
    MessageNacked,
    MessageReturned,
    PublisherBlocked,
    PublisherRefused,
    RecoverableConnectionError,
)
from ..message import returned_error
from ..prefetching import QUORUM_PREFETCH
from ..protocol.method_fields import body_bytes
from ..resilience import recovery
from ..resilience.channel_state import ChannelState, StartedConsumer
from ..resilience.leaving import nothing, requeue_unseen, stop_consumer
from ..resilience.retry import reconnect_intervals
from ..resilience.steps import resolve
from ..transport.base import (
    Arguments,
    Declared,
    Delivery,
    Fetched,
    Listener,
    Returned,
    TransportChannel,
)
from ..transport.property_records import to_field_table
from .async_message import IncomingMessage, SettledIncomingMessage
from .async_producer import Exchange
from .async_queue import Queue, QueueIterator
from .backlog import Backlog, ConsumerCallback
from .returns import Returns
from .shells import Shell
from .shells.local import LocalShell
from .shells.threaded import ThreadedShell

if TYPE_CHECKING:
    from .async_connection import Connection

logger = logging.getLogger(__name__)
ERRORS = (AMQPError, OSError)
LOST = (RecoverableConnectionError, OSError)
"""What a call raises when the connection is lost, or cannot be made at present."""


class Channel(ChannelState):
    """An AMQP channel for asyncio. Open one with `Connection.channel`.

    Use it in `async with` to close it. As in AMQP, an error closes the channel that caused it.

    If the connection uses `recover`, the channel is restored after a reconnect with its consumers,
    prefetch limit and confirm mode, and calls wait until that is done. With `recover`, the next
    call also reopens a channel that an error has closed, but without its consumers.

    Args:
        connection: The connection that owns the channel.
        confirm: Enable publisher confirms.
    """

    raw: TransportChannel
    shell: Shell
    """The connection's shell that `raw` was opened on."""

    def __init__(self, connection: Connection, confirm: bool) -> None:
        super().__init__(connection.topology, confirm)
        self.connection = connection
        self.on_return: Callable[[MessageReturned], object] | None = None
        """A callback for unroutable mandatory messages. If it is set, it receives the
        `MessageReturned` error and `publish` does not raise it.
        """
        self.iterators: set[QueueIterator] = set()
        self.paused: dict[str, StartedConsumer] = {}
        """Consumers that are cancelled at the broker until their backlogs have room again."""
        self._missing: dict[str, StartedConsumer] = {}
        """Consumers whose queues were not there after a reconnect."""
        self._awaiting_queues: asyncio.Task[None] | None = None
        self._backlogs: dict[str, Backlog] = {}
        """Those of consumers with callbacks, by their tags."""
        self._returns = Returns()
        self._for_one_publish = False
        """Whether it was opened for a single publish, so that any error on it is about that."""
        self.closed_here = False
        """Whether the application has closed it: then it never comes back."""
        self._watched = False
        """Whether its consumers are told when an error closes it: not while it is being opened."""
        self._reopening: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Open it for the first time."""
        await self.attach(self.connection.shell)
        self.connection.channels.add(self)
        self.opened()

    async def attach(self, shell: Shell) -> None:
        """Open a transport's channel for it: the first one, or a new one after a loss."""
        listener = Listener(self._on_returned, self._on_cancelled, closed=self.ended)
        raw = await self.connection.undoing.claim(shell.channel(listener), _close)
        old: TransportChannel | None = getattr(self, "raw", None)
        self._watched = False
        try:
            if old is not None:
                await resolve(raw.continue_delivery_tags(old))
            await recovery.select_modes(self, raw)
        except BaseException:
            self.connection.undoing.undo(_close(raw))
            raise
        self.raw, self.shell = raw, shell

    def opened(self) -> None:
        """Its modes and consumers are in place after `attach`."""
        self._watched = True
        if self._missing and (self._awaiting_queues is None or self._awaiting_queues.done()):
            self._awaiting_queues = self.connection.loop.create_task(self._await_queues())
        if self.raw.closed and not self.raw.lost:
            self.ended(RecoverableConnectionError("the channel is closed"))

    @property
    def closed(self) -> bool:
        """Whether the channel has been closed, by the application or by the broker."""
        return self.raw.closed

    # -- calling

    async def call(self, method: spec.MethodRecord) -> Any:
        """Send a method and return its answer. What it declares comes back after a reconnect."""
        answer = await self._ask(lambda raw: raw.call(method))
        self.topology.note(method, answer)
        return answer

    async def _ask(
        self,
        ask: Callable[[Any], Any],
        undo: Callable[[Any], Coroutine[Any, Any, object]] | None = None,
    ) -> Any:
        """Call `ask` with the transport's channel, and again after each reconnect.

        If this is cancelled `undo` gets the answer when it comes.
        """
        connection = self.connection
        while True:
            raw = self.raw
            if (
                raw.closed
                or connection.undoing.tasks
                or asyncio._get_running_loop() is not connection.loop
            ):
                raw = await self._ready()
            try:
                answer = ask(raw)
                if self.shell.at_once:
                    return answer
                if undo is None:
                    return await answer
                return await connection.undoing.claim(answer, undo)
            except ERRORS as error:
                self._failed(raw, error)
                if not self._comes_back(raw, error):
                    raise

    async def _ready(self) -> TransportChannel:
        """The transport's channel, open again if it can be."""
        connection = self.connection
        connection.check_loop()
        if connection.undoing.tasks:
            await connection.undoing.finished()
        while self.raw.closed and connection.recovers and not self.closed_here:
            await connection.available()
            if self.raw.closed:
                await self._open_again()
        return self.raw

    async def _open_again(self) -> None:
        """Open it on the connection, after an error has closed it."""
        if self._reopening is None or self._reopening.done():
            self._reopening = self.connection.undoing.start(self._reopen())
        try:
            await self.connection.undoing.end_of(self._reopening)
        except LOST:
            if not self.connection.shell.closed:
                raise

    async def _reopen(self) -> None:
        self.connection.channels.add(self)
        await recovery.reopen_channel(self, self.connection.shell)
        self.opened()

    def _comes_back(self, raw: TransportChannel, error: Exception) -> bool:
        """Whether a call failed because the connection was lost, and that is made again."""
        return (
            self.connection.recovers
            and raw.lost
            and not self.closed_here
            and isinstance(error, LOST)
        )

    def _failed(self, raw: TransportChannel, error: Exception) -> None:
        """A call failed: if that has closed the channel, its consumers are told why."""
        if raw is self.raw and raw.closed and not raw.lost:
            self.ended(error)

    # -- declaring

    async def declare_queue(
        self,
        name: str = "",
        *,
        passive: bool = False,
        durable: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: Arguments = None,
    ) -> Queue:
        """Create a queue, or check that an equivalent one exists.

        Args:
            name: The queue name. If it is empty, the broker generates one.
            passive: Only check that the queue exists.
            durable: Make the queue survive a broker restart.
            exclusive: Restrict the queue to this connection, and delete it when the connection
                closes.
            auto_delete: Delete the queue when its last consumer is cancelled.
            arguments: Optional arguments, such as `x-message-ttl`.

        Returns:
            A `Queue` to bind, consume from or iterate over.

        Raises:
            NotFound: `passive` is set and the queue does not exist.
            PreconditionFailed: The queue exists with different properties.
            ResourceLocked: The queue is exclusive to another connection.
        """
        declared: Declared = await self.call(spec.QueueDeclare(
            name, passive, durable, exclusive, auto_delete, arguments=to_field_table(arguments)
        ))  # fmt: skip
        return Queue(self, declared)

    async def declare_exchange(  # noqa: PLR0913 -- the fields of exchange.declare
        self,
        name: str,
        type: str = "direct",  # noqa: A002 -- the field's name in AMQP
        *,
        passive: bool = False,
        durable: bool = False,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Arguments = None,
    ) -> Exchange:
        """Create an exchange, or check that an equivalent one exists.

        Args:
            name: The exchange name.
            type: The exchange type, such as `direct`, `topic`, `fanout` or `headers`.
            passive: Only check that the exchange exists.
            durable: Make the exchange survive a broker restart.
            auto_delete: Delete the exchange when its last binding is removed.
            internal: Accept messages only from other exchanges, not from publishers.
            arguments: Optional arguments, such as `alternate-exchange`.

        Returns:
            An `Exchange` to publish to.

        Raises:
            NotFound: `passive` is set and the exchange does not exist.
            PreconditionFailed: The exchange exists with different properties.
        """
        await self.call(spec.ExchangeDeclare(
            name, type, passive, durable, auto_delete, internal, arguments=to_field_table(arguments)
        ))  # fmt: skip
        return Exchange(self, name)

    @property
    def default_exchange(self) -> Exchange:
        """The default exchange, which routes each message to the queue named by its routing key."""
        return Exchange(self, "")

    async def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Bind a queue to an exchange.

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The binding key.
            arguments: Binding arguments, for example for a headers exchange.

        Raises:
            NotFound: The queue or the exchange does not exist.
        """
        table = to_field_table(arguments)
        await self.call(spec.QueueBind(queue, exchange, routing_key, arguments=table))

    async def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Remove a binding between a queue and an exchange.

        Args:
            queue: The queue name.
            exchange: The exchange name.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
        """
        await self.call(spec.QueueUnbind(queue, exchange, routing_key, to_field_table(arguments)))

    async def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Bind one exchange to another.

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The binding key.
            arguments: Binding arguments, for example for a headers exchange.

        Raises:
            NotFound: One of the exchanges does not exist.
        """
        table = to_field_table(arguments)
        await self.call(spec.ExchangeBind(destination, source, routing_key, arguments=table))

    async def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Remove a binding between two exchanges.

        Args:
            destination: The exchange that receives the messages.
            source: The exchange that the messages are routed from.
            routing_key: The key that the binding was created with.
            arguments: The arguments that the binding was created with.
        """
        table = to_field_table(arguments)
        await self.call(spec.ExchangeUnbind(destination, source, routing_key, arguments=table))

    async def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange.

        Args:
            name: The exchange name.
            if_unused: Delete the exchange only if it has no bindings.

        Raises:
            PreconditionFailed: `if_unused` is set and the exchange has bindings.
        """
        await self.call(spec.ExchangeDelete(name, if_unused))

    async def purge_queue(self, name: str) -> int:
        """Remove all ready messages from a queue.

        Args:
            name: The queue name.

        Returns:
            The number of messages removed.

        Raises:
            NotFound: The queue does not exist.
        """
        purged: spec.QueuePurgeOk = await self.call(spec.QueuePurge(name))
        return purged.message_count

    async def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue.

        Args:
            name: The queue name.
            if_unused: Delete the queue only if it has no consumers.
            if_empty: Delete the queue only if it has no messages.

        Returns:
            The number of messages deleted with the queue.

        Raises:
            PreconditionFailed: The `if_unused` or `if_empty` condition is not met.
        """
        deleted: spec.QueueDeleteOk = await self.call(spec.QueueDelete(name, if_unused, if_empty))
        return deleted.message_count

    # -- publishing

    async def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: dict[str, Any] | None = None,
        mandatory: bool = False,
        timeout: float | None = None,  # noqa: ASYNC109 -- not for the whole call
    ) -> None:
        """Publish a message without serializing its body. In confirm mode, wait for the confirm.

        With `recover`, a message is published again with the same `message_id` if its confirm was
        lost with the connection, or because another call's error closed the channel.

        Args:
            exchange: The exchange name. An empty string is the default exchange.
            routing_key: The routing key.
            body: The message body.
            properties: Message properties by their AMQP names, including `headers`.
            mandatory: Ask the broker to return the message if it is unroutable.
            timeout: Maximum time to wait while the broker blocks publishers, in seconds. It does
                not limit the wait for a broker's confirm. On a backend, it limits the whole call.

        Raises:
            PublisherBlocked: The broker was still blocking publishers after `timeout`.
            TimeoutError: The backend did not respond within `timeout`.
            MessageNacked: In confirm mode, the broker rejected the message.
            MessageReturned: In confirm mode, a mandatory message was unroutable and `on_return` is
                not set.
        """
        if type(body) is not bytes:
            body = body_bytes(body)
        connection = self.connection
        if asyncio._get_running_loop() is not connection.loop:
            connection.check_loop()  # raises
        values = dict(properties or {})
        if connection.recovers and self.confirming and not values.get("message_id"):
            values["message_id"] = connection.new_id()
        while True:
            raw = self.raw
            if raw.closed:
                raw = await self._ready()
            try:
                await self._publish(raw, exchange, routing_key, body, values, mandatory, timeout)
            except ERRORS as error:
                self._failed(raw, error)
                if self._comes_back(raw, error):
                    continue
                if not self._may_be_others_fault(raw, error):
                    raise
            else:
                return
            async with connection.apart, await connection.channel() as channel:
                channel._for_one_publish = True
                channel.on_return = self.on_return
                await channel.publish(exchange, routing_key, body, values, mandatory, timeout)
            return

    def _may_be_others_fault(self, raw: Any, error: Exception) -> bool:
        """Whether a publish may have failed for what another call on the channel did.

        The broker does not say which publish it closed a channel for. If there were several, each
        is tried again on a channel of its own.
        """
        if not (self.connection.recovers and self.confirming and raw.closed):
            return False
        if self._for_one_publish or self.closed_here:
            return False
        if isinstance(error, RecoverableConnectionError):  # it was closed when its turn came
            return True
        return raw.unconfirmed > 1 or getattr(error, "method", "") != "basic.publish"

    async def _publish(  # noqa: PLR0913 -- as publish
        self,
        raw: TransportChannel,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: dict[str, Any],
        mandatory: bool,
        timeout: float | None,  # noqa: ASYNC109 -- as publish
    ) -> None:
        """`publish`, without another try."""
        shell = self.shell
        record = raw.properties(properties)
        what = exchange, routing_key, body
        # A backend's channel waits in `publish`. The other shells have waited in `ready`.
        wait = timeout if type(shell) is ThreadedShell else 0
        awaited = self._returns.expect(what, record.headers) if mandatory else None
        try:
            while True:
                await shell.ready(timeout, self.confirming)
                try:
                    number: Any = raw.publish(exchange, routing_key, body, record, mandatory, wait)
                    if type(number) is not int:  # on a thread
                        number = await number
                    break
                except PublisherRefused:
                    raise
                except PublisherBlocked:  # it was blocked again meanwhile
                    continue
            if not self.confirming:
                await shell.sent()
                if self.transactional and self.holder is None:
                    self.holder = raw
                return
            ok = await shell.confirmed(raw, number)
        finally:
            if awaited is not None:
                self._returns.forget(awaited)
        if awaited is not None and awaited.returned is not None:
            raise awaited.returned
        if not ok:
            raise MessageNacked(
                f"the broker rejected the message to exchange {exchange!r} with routing key "
                f"{routing_key!r}",
                number,
            )

    def _on_returned(self, returned: Returned) -> None:
        error = returned_error(returned)
        if self.on_return is not None:
            self.on_return(error)
        else:
            self._returns.came(returned.message, error)

    # -- consuming

    async def consume(  # noqa: PLR0913 -- the fields of basic.consume
        self,
        queue: str,
        callback: Callable[[Any], object],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
        on_cancel: Callable[[str], object] | None = None,
        limit: int | None = None,
    ) -> str:
        """Start a consumer that passes each message to a callback in the event loop.

        If this call is cancelled, no consumer remains and any delivered messages are requeued.

        Args:
            queue: The queue name.
            callback: Called with each `IncomingMessage`. A coroutine function runs as one task per
                message.
            tag: The consumer tag. If it is empty, one is generated.
            no_ack: Use auto-ack mode: the broker treats messages as acked once it delivers them.
            exclusive: Require this to be the queue's only consumer.
            arguments: Consumer arguments, such as `x-priority` or `x-stream-offset`.
            on_cancel: Called with the consumer tag if the broker ends the consumer.
            limit: The maximum number of concurrent callback tasks. Messages that are still waiting
                for a task when the consumer is cancelled are requeued.

        Returns:
            The consumer tag.

        Raises:
            NotFound: The queue does not exist.
            TypeError: `callback` is not callable.
            ValueError: `limit` is less than 1.
        """
        if not callable(callback):
            raise TypeError(f"callback must be callable, got {callback!r}")
        backlog = self.new_backlog()
        handler = ConsumerCallback(callback, limit, backlog)
        tag = await self.start(
            queue, handler, tag, no_ack, exclusive, arguments, on_cancel, backlog
        )
        self._backlogs[tag] = backlog
        return tag

    def new_backlog(self) -> Backlog:
        """A backlog for a consumer of this channel, under the connection's flow control."""
        connection = self.connection
        return Backlog(partial(connection.is_full, self), partial(connection.has_room, self))

    async def start(  # noqa: PLR0913 -- as consume
        self,
        queue: str,
        callback: Callable[[Any], object],
        tag: str,
        no_ack: bool,
        exclusive: bool,
        arguments: Arguments,
        on_cancel: Callable[[str], object] | None,
        backlog: Backlog,
        few: bool = False,
    ) -> str:
        """Start a consumer whose callback may put messages into a backlog, and return its tag.

        If this is cancelled they go back to the queue with the others. With `few` only a few
        messages come ahead where the channel has no prefetch limit.
        """
        few = few and not (self.prefetch or no_ack or self.shell.at_once)
        prefetch = (spec.BasicQos(0, QUORUM_PREFETCH, False),) if few else self.prefetch
        build = SettledIncomingMessage if no_ack else IncomingMessage
        accept = self.connection.accept
        wanted = True
        unwanted: list[Delivery] = []

        def receive(delivery: Delivery) -> None:
            if wanted:
                callback(build(delivery, self, accept))  # type: ignore[arg-type]  # has ack and reject
            else:
                unwanted.append(delivery)

        async def undo(given: str) -> None:
            last = receive if no_ack else None
            back = await stop_consumer(
                self.raw, given, last, no_ack, lambda: [*backlog.take_unacked(), *unwanted]
            )
            self._went_back(back)

        def ask(raw: Any) -> Any:
            return started.start(raw, tag)

        async def ask_for_few(raw: Any) -> Any:
            # All three are sent at once, so that no other task's come between them.
            calls = raw.call(*prefetch), ask(raw), raw.call(spec.BasicQos(0, 0, False))
            return (await asyncio.gather(*calls))[1]

        started = StartedConsumer(queue, receive, no_ack, exclusive, arguments, prefetch)
        started.follow(self.topology)
        try:
            given: str = await self._ask(ask_for_few if few else ask, undo)
        except asyncio.CancelledError:
            wanted = no_ack
            raise
        self.consumers[given] = started
        backlog.tag = given
        self.connection.weigh()
        if on_cancel is not None:
            self.cancel_callbacks[given] = on_cancel
        return given

    async def cancel(self, tag: str) -> None:
        """Cancel a consumer. Messages that its callback has not settled stay unacked.

        Messages that arrived before the broker confirmed the cancel are still passed to the
        callback. If the callback raises, the remaining messages are requeued before this method
        returns.

        Args:
            tag: The consumer tag.
        """
        backlog = self._backlogs.pop(tag, None)
        held = nothing if backlog is None else backlog.take_unacked
        hand_over = not backlog  # else they would wait there, too
        await self.connection.undoing.end_of(self._start_leaving(tag, held, hand_over, backlog))

    async def leave(
        self,
        tag: str,
        held: Callable[[], Iterable[Delivery]] = nothing,
        *,
        hand_over: bool = False,
    ) -> None:
        """Stop a consumer. What came for it is back in its queue, in order, when this returns.

        As `leave` of the blocking channel; it goes on to its end if it is cancelled.
        """
        await self.connection.undoing.end_of(self._start_leaving(tag, held, hand_over))

    def _start_leaving(
        self,
        tag: str,
        held: Callable[[], Iterable[Delivery]],
        hand_over: bool,
        backlog: Backlog | None = None,
    ) -> asyncio.Task[None]:
        leaving = self._leave(self.raw, tag, held, hand_over, () if backlog is None else backlog)
        return self.connection.undoing.start(leaving, leaves=True)

    def _forget(self, tag: str) -> None:
        waiting = self._missing.pop(tag, None) or self.paused.pop(tag, None)
        if waiting is not None:
            self.consumers[tag] = waiting
        super()._forget(tag)

    def _is_consumed(self, queue: str) -> bool:
        return any(
            started.queue == queue
            for channel in self.connection.channels
            for consumers in (channel.consumers, channel._missing, channel.paused)
            for started in consumers.values()
        )

    def _queue_is_gone(self, tag: str) -> None:
        super()._queue_is_gone(tag)
        if not self._backlogs.get(tag):  # else `cancel` may still give back what waits
            self._backlogs.pop(tag, None)

    async def get(self, queue: str, no_ack: bool = False) -> IncomingMessage | None:
        """Fetch one message from a queue without waiting for one to arrive.

        If this call is cancelled, the message is requeued.

        Args:
            queue: The queue name.
            no_ack: Return a message that needs no ack.

        Returns:
            The first ready message, or `None` if the queue is empty.

        Raises:
            NotFound: The queue does not exist.
        """
        if no_ack and self.transactional and not (await self._ready()).closed:
            apart = await self.connection.channel(confirm=False)  # here the ack would be held up
            try:
                fetched = await apart._fetch(queue, no_ack)
            finally:
                self.connection.undoing.undo(apart.close())
        else:
            fetched = await self._fetch(queue, no_ack)
        if fetched is None:
            return None
        build = SettledIncomingMessage if no_ack else IncomingMessage
        message = build(fetched.delivery, self, self.connection.accept)  # type: ignore[arg-type]  # has ack and reject
        message.left = fetched.message_count
        return message

    async def _fetch(self, queue: str, no_ack: bool) -> Fetched | None:
        # Without acks the broker would forget what a cancelled call does not return.
        fetched: Fetched | None = await self._ask(lambda raw: raw.get(queue, False), self._unfetch)
        if fetched is not None and no_ack:
            self.raw.ack(fetched.delivery.tag)
        return fetched

    async def _unfetch(self, fetched: Fetched | None) -> None:
        if fetched is not None:
            await requeue_unseen(self.raw, [fetched.delivery])
            self._went_back([fetched.delivery.tag])

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge a delivery. This may also be called from a thread without an event loop.

        Args:
            tag: The delivery tag.
            multiple: Also acknowledge all earlier deliveries on this channel.
        """
        raw = self.raw
        if asyncio._get_running_loop() is not self.connection.loop:
            self.connection.hand_over(self.ack, tag, multiple)
            return
        try:
            raw.ack(tag, multiple)
        except ERRORS as error:
            self._failed(raw, error)
            raise

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject one or more deliveries (`basic.nack`).

        Args:
            tag: The delivery tag.
            multiple: Also reject all earlier deliveries on this channel.
            requeue: Requeue the messages. If false, the broker dead-letters or drops them.
        """
        self._settle(self.raw.nack, tag, multiple, requeue)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject a delivery (`basic.reject`).

        Args:
            tag: The delivery tag.
            requeue: Requeue the message. If false, the broker dead-letters or drops it.
        """
        self._settle(self.raw.reject, tag, requeue)

    def _settle(self, call: Callable[..., None], *args: Any) -> None:
        connection = self.connection
        if asyncio._get_running_loop() is not connection.loop:
            connection.hand_over(self._settle, call, *args)
            return
        try:
            call(*args)
        except ERRORS as error:
            self._failed(self.raw, error)
            raise

    async def qos(self, prefetch_count: int, global_: bool = False) -> None:
        """Set the prefetch limit.

        Args:
            prefetch_count: The maximum number of unacked deliveries. 0 means no limit.
            global_: Apply the limit to the channel as a whole. By default it applies separately to
                each consumer that is started afterwards.
        """
        qos = spec.BasicQos(0, prefetch_count, global_)
        await self.call(qos)
        self._note_qos(qos)

    async def recover(self, requeue: bool = True) -> None:
        """Requeue the channel's unacked messages at their original positions.

        Args:
            requeue: Must be true. RabbitMQ closes the connection otherwise.
        """
        await self.call(spec.BasicRecover(requeue))

    async def tx_select(self) -> None:
        """Put the channel in transaction mode. It must have been opened with `confirm=False`."""
        await self.call(spec.TxSelect())
        self.transactional = True

    async def tx_commit(self) -> None:
        """Commit the publishes and acknowledgements of the current transaction.

        With `recover`, a transaction that is incomplete is rolled back instead.

        Raises:
            ConnectionLost: Some publishes, or the reply to the commit, were lost with the
                connection.
            PreconditionFailed: An error closed the channel after some of the publishes.
        """
        await self._end_transaction(self._ask, commit=True)

    async def tx_rollback(self) -> None:
        """Discard the publishes and acknowledgements of the current transaction."""
        await self._end_transaction(self._ask, commit=False)

    # -- consumers that get nothing for a while

    def pause(self, tag: str) -> bool:
        """Cancel a consumer at the broker until `resume`; it keeps what came. Whether it may be."""
        started = self.consumers.get(tag)
        if started is None or started.exclusive:
            return False
        if _notices_a_pause(self.topology.queues.get(started.queue)):
            return False
        self.paused[tag] = self.consumers.pop(tag)
        # Its callback gets what is on its way.
        self.connection.undoing.undo(stop_consumer(self.raw, tag, started.callback, started.no_ack))
        return True

    def resume(self, tag: str) -> None:
        """Start a consumer again, if it is paused."""
        if tag in self.paused:
            self.connection.undoing.undo(self._resume(tag, self.paused[tag].queue))

    async def _resume(self, tag: str, queue: str) -> None:
        there = await self._succeeds(spec.QueueDeclare(queue, passive=True))
        if tag not in self.paused:  # it was stopped, or lost, meanwhile
            return
        self.consumers[tag] = self.paused.pop(tag)
        if there:
            await self._restart(tag)
        else:
            self._on_cancelled(tag)

    def missed(self, tag: str) -> None:
        """A consumer could not be started again: it waits for its queue."""
        self._missing[tag] = self.consumers.pop(tag)

    async def _await_queues(self) -> None:
        """Look for missing queues, as often as for a broker that is away."""
        pauses = reconnect_intervals(self.connection.options)
        try:
            while self._missing:
                await asyncio.sleep(next(pauses))
                for tag, started in list(self._missing.items()):
                    declarations = self.topology.declarations_of(started.queue)
                    if await self._succeeds(*declarations) and tag in self._missing:
                        self.consumers[tag] = self._missing.pop(tag)
                        await self._restart(tag)
        except ERRORS as error:  # a lost connection comes back with them
            logger.warning("cannot restart the consumers of %s yet: %s", self, error)

    async def _succeeds(self, *methods: spec.MethodRecord) -> bool:
        """Whether the broker takes these methods. They get a channel that an error may close."""
        raw: Any = await resolve(self.connection.shell.channel(Listener()))
        try:
            for method in methods:
                await resolve(raw.call(method))
        except ChannelException:
            return False
        finally:
            await _close(raw)
        return True

    async def _restart(self, tag: str) -> None:
        raw, prefetch = self.raw, self.consumers[tag].prefetch
        self._watched = False  # an error is for this consumer alone
        try:
            if await recovery.restart_consumer(self, raw, tag, self.prefetch):
                await recovery.change_prefetch(raw, prefetch, self.prefetch)
            else:
                await self._open_again()
        finally:
            self.opened()

    # -- the end

    async def close(self) -> None:
        """Close the channel and requeue its unacked messages. Closing it again has no effect.

        Closing completes even if the calling task is cancelled.
        """
        self.connection.check_loop()
        self.closed_here = True
        self.ended(RecoverableConnectionError("the channel is closed"))
        shell = self.shell
        try:
            await self.connection.undoing.finish(self._close_last(self.raw))
        except LOST:  # which has closed it, too
            if not (self.connection.recovers and shell.closed):
                raise
        finally:
            if isinstance(shell, LocalShell):  # no event tells those who wait for confirms
                shell.wake()

    async def _close_last(self, raw: TransportChannel) -> None:
        await self.connection.undoing.before_closing()
        await _close(raw)

    def interrupted(self) -> None:
        """It has ended, or its connection has: consumers that wait are restored with the others."""
        if self._awaiting_queues is not None:
            self._awaiting_queues.cancel()
            self._awaiting_queues = None
        self.consumers |= self._missing | self.paused
        self._missing, self.paused = {}, {}
        for backlog in self._backlogs.values():
            backlog.take_unacked()  # the broker delivers them again

    def ended(self, error: Exception) -> bool:
        """It is closed: tell its consumers why. Returns whether anybody deals with the error."""
        if not self._watched:
            return True
        self._watched = False
        self.connection.channels.discard(self)
        self.interrupted()
        self.consumers.clear()
        self._backlogs.clear()
        callbacks, self.cancel_callbacks = self.cancel_callbacks, {}
        for tag, callback in callbacks.items():
            self.connection.loop.call_soon(callback, tag)
        self.tell_iterators(error)
        return bool(callbacks)

    def tell_iterators(self, error: Exception | None) -> None:
        """Tell its iterators of a loss; with an error it is for good."""
        # A copy: an iterator that the garbage collector finds leaves the set at any moment.
        for each in list(self.iterators):
            each.lost(error)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


async def _close(raw: Any) -> None:
    await resolve(raw.close())


def _notices_a_pause(queue: spec.QueueDeclare | None) -> bool:
    """Whether a queue may be deleted, go to another consumer, or lose the consumer's place in it.

    That is not known of a queue that was not declared here.
    """
    if queue is None or queue.auto_delete or queue.arguments.get("x-queue-type") == "stream":
        return True
    return any(queue.arguments.get(name) for name in ("x-single-active-consumer", "x-expires"))
