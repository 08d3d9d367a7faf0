"""A channel for an event loop, with the calls of `minibroker_client.Channel`.

What needs an answer from the broker is awaited; acks are not.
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
from ..prefetching import FEW
from ..protocol.method_fields import content
from ..resilience import recovery
from ..resilience.channel_state import ChannelState, StartedConsumer
from ..resilience.leaving import give_back, nothing, stop_consumer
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
from ..transport.property_records import table_of
from .async_message import IncomingMessage, SettledIncomingMessage
from .async_producer import Exchange
from .async_queue import Queue, QueueIterator
from .backlog import Backlog, ConsumerCallback
from .returns import Returns
from .shells import Shell
from .shells.local import LocalShell

if TYPE_CHECKING:
    from .async_connection import Connection

logger = logging.getLogger(__name__)
ERRORS = (AMQPError, OSError)
LOST = (RecoverableConnectionError, OSError)
"""What a call raises when the connection is lost, or cannot be made at present."""


class Channel(ChannelState):
    """One channel, of one event loop. `async with` closes it.

    An error closes the channel that caused it, as in AMQP. When the connection is lost and was made
    with `recover`, it comes back with its consumers, prefetch and confirms; calls wait for that.
    Then a channel that an error has closed is opened again by the next call, without its consumers.
    """

    raw: TransportChannel
    shell: Shell
    """The connection's shell that `raw` was opened on."""

    def __init__(self, connection: Connection, confirm: bool) -> None:
        """Use `Connection.channel`."""
        super().__init__(connection.topology, confirm)
        self.connection = connection
        self.on_return: Callable[[MessageReturned], object] | None = None
        """Told of a mandatory message that came back, instead of `publish` raising it."""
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
                await resolve(raw.go_on_from(old))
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
        """Whether it was closed, from either side."""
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
        """Create a queue, or check that it is there and the same: an object to iterate over."""
        declared: Declared = await self.call(spec.QueueDeclare(
            name, passive, durable, exclusive, auto_delete, arguments=table_of(arguments)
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
        """Create an exchange, or check that it is there and the same: an object to publish to."""
        await self.call(spec.ExchangeDeclare(
            name, type, passive, durable, auto_delete, internal, arguments=table_of(arguments)
        ))  # fmt: skip
        return Exchange(self, name)

    @property
    def default_exchange(self) -> Exchange:
        """The one without a name: a routing key is the name of a queue there."""
        return Exchange(self, "")

    async def bind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Route from an exchange to a queue."""
        table = table_of(arguments)
        await self.call(spec.QueueBind(queue, exchange, routing_key, arguments=table))

    async def unbind_queue(
        self, queue: str, exchange: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Undo `bind_queue`."""
        await self.call(spec.QueueUnbind(queue, exchange, routing_key, table_of(arguments)))

    async def bind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Route from exchange `source` to exchange `destination`."""
        table = table_of(arguments)
        await self.call(spec.ExchangeBind(destination, source, routing_key, arguments=table))

    async def unbind_exchange(
        self, destination: str, source: str, routing_key: str = "", arguments: Arguments = None
    ) -> None:
        """Undo `bind_exchange`."""
        table = table_of(arguments)
        await self.call(spec.ExchangeUnbind(destination, source, routing_key, arguments=table))

    async def delete_exchange(self, name: str, if_unused: bool = False) -> None:
        """Delete an exchange; with `if_unused` not when it has bindings."""
        await self.call(spec.ExchangeDelete(name, if_unused))

    async def purge_queue(self, name: str) -> int:
        """Remove all ready messages of a queue; returns how many."""
        purged: spec.QueuePurgeOk = await self.call(spec.QueuePurge(name))
        return purged.message_count

    async def delete_queue(self, name: str, if_unused: bool = False, if_empty: bool = False) -> int:
        """Delete a queue and return how many messages it held."""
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
        """Publish bytes, and return when the broker has confirmed them (`confirm` of the channel).

        `timeout` in seconds is for the broker to take messages again, if it is blocked
        (`PublisherBlocked`). `MessageNacked` when it refused the message, `MessageReturned` when a
        mandatory one came back and there is no `on_return`. With `recover` a message whose confirm
        was lost with the connection, or by an error of somebody else on the channel, is published
        again, with the same `message_id`.
        """
        if type(body) is not bytes:
            body = content(body)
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
        awaited = self._returns.expect(what, record.headers) if mandatory else None
        try:
            while True:
                await shell.ready(timeout, self.confirming)
                try:
                    number: Any = raw.publish(exchange, routing_key, body, record, mandatory, 0)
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
                f"the broker refused the message to exchange {exchange!r} "
                f"with routing key {routing_key!r}",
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
        """Start a consumer and return its tag; `callback` gets messages, in the loop.

        It may be a coroutine function: it runs as a task for each message, no more than `limit` at
        a time. What waits for its turn when the consumer is cancelled goes back to the queue.

        `on_cancel` is called with the tag when the broker ends the consumer. If this is cancelled
        there is none, and what came for it goes back to the queue.
        """
        if not callable(callback):
            raise TypeError(f"the callback is {callback!r}, which cannot be called")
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
        prefetch = (spec.BasicQos(0, FEW, False),) if few else self.prefetch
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
        """Stop a consumer. What it has not settled yet stays unacked.

        Its callback gets what came before the broker answered; if it raises, the rest is back in
        its queue when this returns.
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
        """Fetch the first ready message of a queue, None when there is none.

        If this is cancelled the message is there for the next one who asks.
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
            await give_back(self.raw, [fetched.delivery])
            self._went_back([fetched.delivery.tag])

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Settle a delivery; what a message calls. A thread without a loop may do so, too."""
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
        """Refuse a delivery, or all up to it."""
        self._settle(self.raw.nack, tag, multiple, requeue)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Refuse a delivery; what a message calls."""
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
        """Limit unacked deliveries, per consumer started later or for the channel; 0: no limit."""
        qos = spec.BasicQos(0, prefetch_count, global_)
        await self.call(qos)
        self._note_qos(qos)

    async def recover(self, requeue: bool = True) -> None:
        """Put all unacked deliveries of the channel back in their places."""
        await self.call(spec.BasicRecover(requeue))

    async def tx_select(self) -> None:
        """Put the channel in transaction mode; it must have been opened without `confirm`."""
        await self.call(spec.TxSelect())
        self.transactional = True

    async def tx_commit(self) -> None:
        """Publish and settle what was held since the last commit.

        With `recover`, `ConnectionLost` when its publishes went with the connection, or the answer
        to the commit did, and `PreconditionFailed` when an error has closed their channel. What was
        held since then is rolled back.
        """
        await self._end_transaction(self._ask, commit=True)

    async def tx_rollback(self) -> None:
        """Forget what was held since the last commit."""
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
            logger.warning("consumers of %s wait: %s", self, error)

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
        """Close it; its unacked messages go back to their queues. Twice does nothing.

        It goes on to its end if it is cancelled.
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
