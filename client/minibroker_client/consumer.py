"""Consuming, with Kombu's signatures."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from copy import copy
from functools import partial
from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from .channel import Channel, maybe_channel
from .exceptions import ContentDisallowed, NotBoundError, NotImplementedByBroker
from .message import Message, ReceivedMessage, SettledMessage
from .prefetching import FEW, acked_when_asked_for, counts_returns, patient, settled
from .queue import Queue
from .resilience.leaving import nothing
from .serialization import prepare_accept_content, registry
from .settings.spelling import spelled
from .transport.base import Arguments, Delivery

if TYPE_CHECKING:
    from .connection import Connection

logger = logging.getLogger(__name__)


class Consumer:
    """Consumes from queues of one channel (of a connection: its default channel).

    The queues are declared when it is made, unless `auto_declare` is off; it consumes from
    `consume()` on, or as a context manager. For each message `drain_events` calls the `callbacks`
    with `(body, message)`, or else `on_message(message)`, which leaves decoding to others.
    `accept` lists the content types, or serializer names, that are decoded; others raise
    `ContentDisallowed`. What cannot be decoded goes to `on_decode_error(message, error)` if there
    is one, and is raised otherwise. One thread at a time.
    """

    ContentDisallowed = ContentDisallowed

    no_ack: bool | None = None
    auto_declare: bool = True
    callbacks: list[Callable[[Any, Message], object]]
    on_message: Callable[[Message], object] | None = None
    on_decode_error: Callable[[Message, Exception], object] | None = None
    accept: set[str] | None = None
    prefetch_count: int | None = None

    _tags = count(1)  # one for all: tags stay different when consumers share a channel

    @spelled
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        channel: Channel | Connection | None,
        queues: Queue | Iterable[Queue] | None = None,
        no_ack: bool | None = None,
        auto_declare: bool | None = None,
        callbacks: list[Callable[[Any, Message], object]] | None = None,
        on_decode_error: Callable[[Message, Exception], object] | None = None,
        on_message: Callable[[Message], object] | None = None,
        accept: Iterable[str] | None = None,
        prefetch_count: int | None = None,
        tag_prefix: str | None = None,
    ) -> None:
        """What is None is taken from the class; `prefetch_count` None leaves the channel's."""
        self._channel: Channel | None = None
        self._active: dict[str, tuple[str, bool]] = {}
        self._unread: dict[str, list[Delivery]] = {}
        """What could not be decoded, and nobody was given, by consumer tags."""
        self._ahead: set[str] = set()
        """The tags of consumers whose messages are acked when they are asked for."""
        self._failed = False
        """Whether its block is being left by an exception."""
        given = (queues,) if isinstance(queues, Queue) else queues or ()
        self._queues = _by_name(given)
        self.no_ack = self.no_ack if no_ack is None else no_ack
        self.auto_declare = self.auto_declare if auto_declare is None else auto_declare
        if callbacks is not None or not hasattr(self, "callbacks"):
            self.callbacks = [] if callbacks is None else callbacks
        self.on_decode_error = on_decode_error or self.on_decode_error
        self.on_message = on_message or self.on_message
        self.accept = prepare_accept_content(self.accept if accept is None else accept)
        self.prefetch_count = self.prefetch_count if prefetch_count is None else prefetch_count
        self.tag_prefix = tag_prefix or ""
        if channel is not None:
            self.revive(channel)

    @property
    def channel(self) -> Channel:
        """Its channel; `NotBoundError` before it was given one."""
        if self._channel is None:
            raise NotBoundError("the consumer has no channel")
        return self._channel

    @property
    def connection(self) -> Connection | None:
        """The connection of its channel, None without a channel."""
        return None if self._channel is None else self._channel.connection

    @property
    def queues(self) -> list[Queue]:
        """The queues it was given, bound to its channel."""
        return list(self._queues.values())

    def revive(self, channel: Channel | Connection) -> None:
        """Go on with a new channel: declare, set the prefetch, and consume what was consumed.

        On the channel that it has, which came back after a reconnect, consuming goes on already.
        """
        channel = maybe_channel(channel)
        if channel is self._channel and self._goes_on():
            return
        active = dict(self._active)
        self._leave()  # on its channel of before, which may be there, or come back
        self._channel = channel
        self._queues = _by_name(queue.bind(channel) for queue in self._queues.values())
        if self.auto_declare:
            self.declare()
        if self.prefetch_count is not None:
            self.qos(prefetch_count=self.prefetch_count)
        for name, (tag, no_ack) in active.items():
            if tag in self._ahead:
                self._consume_settling(self._queues[name])
            else:
                self._consume(self._queues[name], no_ack)

    def _goes_on(self) -> bool:
        """Whether it consumes, and its channel has all its consumers."""
        channel = self._channel
        for tag, _ in self._active.values():  # a third of the time of all()
            if channel is None or tag not in channel.consumers:
                return False
        return bool(self._active)

    def declare(self) -> None:
        """Declare the queues with their exchanges and bindings."""
        for queue in self._queues.values():
            queue.declare()
        self._queues = _by_name(self._queues.values())  # those without a name have one now

    def register_callback(self, callback: Callable[[Any, Message], object]) -> None:
        """Add a callback `(body, message)`."""
        self.callbacks.append(callback)

    def add_queue(self, queue: Queue) -> Queue:
        """Add a queue, declared if `auto_declare`; `consume` then starts it. Returns it bound."""
        queue = queue.bind(self.channel)
        if self.auto_declare:
            queue.declare()
        self._queues[queue.name] = queue
        return queue

    def consume(self, no_ack: bool | None = None) -> None:
        """Start consuming from all queues that it does not consume from yet."""
        no_ack = self.no_ack if no_ack is None else no_ack
        for queue in self._queues.values():
            if not self.consuming_from(queue):
                self._consume(queue, queue.no_ack if no_ack is None else no_ack)

    def _consume(self, queue: Queue, no_ack: bool, arguments: Arguments = None) -> str:
        tag = self.channel.consume(
            queue.name,
            self._receiver(no_ack),
            tag=f"{self.tag_prefix or 'ctag'}{next(self._tags)}",
            no_ack=no_ack,
            arguments=arguments or queue.consumer_arguments,
        )
        self._active[queue.name] = tag, no_ack
        return tag

    def _consume_ahead(self, no_ack: bool | None = None, most: int | None = None) -> None:
        """As `consume`, for an application that asks for each message with `_asked_for`.

        It is going to ask for `most` messages (None: not known). From a queue that counts what
        comes back no more than that come ahead, and few, unless there is a prefetch limit already.
        """
        channel = self.channel
        self._ahead &= {tag for tag, _ in self._active.values()}
        if not channel.prefetch and any(
            counts_returns(each.queue_arguments) for each in self.queues
        ):
            channel.qos(min(most or FEW, FEW))
            try:
                self._consume_ahead(no_ack)
            finally:
                channel.qos(0)
                channel.prefetch = ()
            return
        no_ack = self.no_ack if no_ack is None else no_ack
        for queue in self._queues.values():
            if self.consuming_from(queue):
                continue
            settles = queue.no_ack if no_ack is None else no_ack
            ends = queue.exclusive or queue.auto_delete
            if settles and acked_when_asked_for(queue.name, ends, channel.transactional):
                self._consume_settling(queue)
            else:
                self._consume(queue, settles)

    def _consume_settling(self, queue: Queue) -> None:
        """Consume for an application without acks: each message is acked when it is asked for."""
        self._ahead.add(self._consume(queue, False, patient(queue.consumer_arguments)))

    def _asked_for(self, message: ReceivedMessage) -> ReceivedMessage:
        """A message that came ahead, as the application gets it."""
        consumer = message._delivery.consumer
        late = consumer is not None and consumer.tag in self._ahead
        return settled(message, SettledMessage) if late else message

    def _receiver(self, no_ack: bool) -> Callable[[Delivery], None]:
        """What the transport calls with each delivery."""
        channel = self.channel
        build = SettledMessage if no_ack else ReceivedMessage
        # The kind of message that was accepted last, by which rules, and what reads its bodies.
        content_type: str | None = None
        encoding: str | None = None
        accept: object = None
        changes = -1
        read: Callable[[bytes], Any] | None = None

        def receive(delivery: Delivery) -> None:
            nonlocal content_type, encoding, accept, changes, read
            message = build(delivery, channel, self.accept)
            before, channel.busy = channel.busy, True
            try:
                on_message, payload, carried = self.on_message, None, delivery.message
                try:
                    if on_message is None:
                        said, rules = carried.properties, registry.changes
                        if (
                            said.content_type == content_type
                            and said.content_encoding == encoding
                            and message.accept == accept
                            and rules == changes
                            and not (said.headers and "compression" in said.headers)
                        ):
                            payload = carried.body
                            if read is not None:
                                payload = read(payload)
                            message.payload = payload
                        else:
                            payload = message._decode_as_sent()
                            content_type, encoding = said.content_type, said.content_encoding
                            accept, changes = copy(message.accept), rules
                            read = registry.reader(content_type, encoding)
                    elif message._is_damaged():
                        message._reraise_error()
                except Exception as error:  # noqa: BLE001 -- it is told, or raised
                    self._undecodable(message, error)
                    return
                if on_message is None:
                    self.receive(payload, message)
                else:
                    on_message(message)
            finally:
                channel.busy = before

        return receive

    def _undecodable(self, message: ReceivedMessage, error: Exception) -> None:
        if self.on_decode_error is not None:
            self.on_decode_error(message, error)
            return
        delivery = message._delivery
        if delivery.consumer is not None and not message.acknowledged:
            self._unread.setdefault(delivery.consumer.tag, []).append(delivery)
        raise error

    def receive(self, body: Any, message: Message) -> None:
        """Call the callbacks; `NotImplementedError` when there are none."""
        if not self.callbacks:
            raise NotImplementedError("the consumer has no callbacks")
        for callback in self.callbacks:
            callback(body, message)

    def cancel(self) -> None:
        """Stop consuming. Messages that the callbacks got stay to be settled.

        As with Kombu, the callbacks get what came before the broker answered. When one of them
        raises, or cancels the consumer that it belongs to, the rest is back in its queue, in order,
        when this returns.
        """
        self._leave(hand_over=self._is_asked())

    close = cancel

    def cancel_by_queue(self, queue: Queue | str) -> None:
        """Stop consuming from a queue, as `cancel`, and forget it. Unknown ones are ignored."""
        name = queue if isinstance(queue, str) else queue.name
        self._queues.pop(name, None)
        self._leave([name], hand_over=self._is_asked())

    def _is_asked(self) -> bool:
        """Whether the callbacks are to get what came, when it stops."""
        able = self.on_message or self.callbacks or type(self).receive is not Consumer.receive
        return bool(able) and not (self._failed or self._channel is None or self._channel.busy)

    def _leave(
        self,
        names: Iterable[str] | None = None,
        held: Callable[[], Iterable[Delivery]] = nothing,
        *,
        hand_over: bool = False,
    ) -> None:
        """Stop consuming from these queues, or all; see `Channel.leave`. The first error counts."""
        failed: BaseException | None = None
        for name in list(self._active if names is None else names):
            tag, no_ack = self._active.pop(name, ("", False))
            if not tag:
                continue
            try:
                self.channel.leave(
                    tag, partial(self._held, tag, held), hand_over=hand_over and failed is None
                )
            except BaseException as error:  # noqa: BLE001 -- raised below
                failed = failed or error
                if tag in self.channel.consumers:  # it could not be cancelled now
                    self._active[name] = tag, no_ack
        if failed is not None:
            raise failed

    def _held(self, tag: str, held: Callable[[], Iterable[Delivery]]) -> list[Delivery]:
        """What came to a consumer of this tag and nobody has seen, in order."""
        return sorted([*self._unread.pop(tag, ()), *held()], key=lambda each: each.tag)

    def consuming_from(self, queue: Queue | str) -> bool:
        """Whether it consumes from a queue at present."""
        active = self._active.get(queue if isinstance(queue, str) else queue.name)
        return active is not None and active[0] in self.channel.consumers

    def purge(self) -> int:
        """Remove all ready messages from its queues; returns how many."""
        return sum(queue.purge() for queue in self._queues.values())

    def flow(self, active: bool) -> None:
        """`channel.flow`: there is only `True`, which changes nothing.

        Raises `NotImplementedByBroker` for False, which RabbitMQ refuses; use `qos` instead.
        """
        if not active:
            raise NotImplementedByBroker("active=false", "channel.flow")

    def qos(
        self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False
    ) -> None:
        """How many messages may be unacked: by each consumer started after this on the channel.

        With `apply_global` by all consumers of the channel together. 0 means no limit.
        `prefetch_size` must be 0.
        """
        self.channel.qos(prefetch_count, apply_global, prefetch_size)

    def recover(self, requeue: bool = True) -> None:
        """Put all unacked messages of the channel back in their places in the queues.

        `requeue=False` is refused by RabbitMQ, which closes the connection.
        """
        self.channel.recover(requeue)

    def __enter__(self) -> Self:
        try:
            self.consume()
        except BaseException as error:
            self.__exit__(type(error), error, None)  # those that have begun
            raise
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Cancel. After an exception the callbacks get no more, and all goes back to its queue."""
        self._failed = exc_val is not None
        try:
            self.cancel()
        except Exception:
            if exc_val is None:
                raise
            logger.warning("another error while leaving %r", self, exc_info=True)
        finally:
            self._failed = False

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.queues}>"


def _by_name(queues: Iterable[Queue]) -> dict[str | int, Queue]:
    """One that has no name yet is there by its place."""
    return {queue.name or place: queue for place, queue in enumerate(queues)}
