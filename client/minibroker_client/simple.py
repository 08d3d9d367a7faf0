"""Queues as simple as Python's own: put, get, qsize."""

from __future__ import annotations

import gc
from _thread import start_new_thread
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from queue import Empty
from typing import TYPE_CHECKING, Any, ClassVar, Self
from weakref import ref

from minibroker.common.real_time import monotonic

from .channel import Channel, maybe_channel
from .consumer import Consumer
from .exchange import Exchange
from .message import Message, ReceivedMessage
from .prefetching import counts_returns
from .producer import Producer
from .queue import Queue
from .settings.spelling import spelled
from .transport.base import Delivery

if TYPE_CHECKING:
    from .connection import Connection

__all__ = ["SimpleBase", "SimpleBuffer", "SimpleQueue"]


_phases = OrderedDict.fromkeys(("start", "stop"))
"""Of the garbage collector; the last one is where it is."""
# No Python function: that would get a Ctrl-C which came during a collection, and Python drops what
# it raises.
gc.callbacks.append(_phases.move_to_end)  # type: ignore[arg-type]  # its second argument is true


class SimpleBase:
    """What `SimpleQueue` and `SimpleBuffer` are made of. One thread at a time."""

    Empty = Empty

    def __init__(
        self,
        channel: Channel | Connection,
        producer: Producer,
        consumer: Consumer,
        no_ack: bool = False,
    ) -> None:
        self.channel = maybe_channel(channel)
        self.producer = producer
        self.consumer = consumer
        self.no_ack = no_ack
        self.queue = consumer.queues[0]
        self.buffer: deque[ReceivedMessage] = deque()
        """What came and was not got."""
        self._consuming = False
        single = (self.queue.queue_arguments or {}).get("x-single-active-consumer")
        self._one_by_one = counts_returns(self.queue.queue_arguments) and not single
        self._raw: object = None
        """The transport's channel on which the messages in the buffer came."""
        me = ref(self)

        def receive(_: Any, message: Any) -> None:
            simple = me()
            if simple is not None:
                if simple.channel.current is not simple._raw:
                    simple._refresh()
                simple.buffer.append(message)
            elif not message.acknowledged:  # it is being closed: see __del__
                message.requeue()

        consumer.register_callback(receive)

    def __del__(self) -> None:
        """As `close`: nobody can get what came for it any more."""
        if not getattr(self, "_consuming", False):
            return
        with suppress(Exception):  # the connection may be gone, or the program at its end
            if next(reversed(_phases)) == "start":
                # The collector comes at any moment, also to a thread that the answer waits for.
                start_new_thread(self._close_alone, ())
            else:
                self.close()

    def _close_alone(self) -> None:
        with suppress(Exception):
            self.close()

    def get(self, block: bool = True, timeout: float | None = None) -> Message:
        """The next message, waiting up to `timeout` seconds (None: for ever), to be acked.

        Raises `Empty` when none came, without `block` at once; `NotFound` when the queue is
        deleted, also while it waits.
        """
        if not block:
            return self.get_nowait()
        if self.buffer:
            self._refresh()
        if not self._consuming:
            if self._one_by_one:
                return self._get_one(timeout)
            if not self.buffer:
                self.consumer._consume_ahead(self.no_ack)
                self._consuming = True
        message = self._wait(timeout)
        return self.consumer._asked_for(message) if self.consumer._ahead else message

    def _get_one(self, timeout: float | None) -> Message:
        """`get`, without anything that comes ahead: it would be counted when it goes back."""
        try:
            return self.get_nowait()
        except Empty:
            self.consumer._consume_ahead(self.no_ack, most=1)
        try:
            message = self._wait(timeout, most=1)
        finally:
            self.consumer._leave(held=self._take_unseen)
        return self.consumer._asked_for(message)

    def _wait(self, timeout: float | None, most: int | None = None) -> ReceivedMessage:
        consumer, buffer = self.consumer, self.buffer
        end = None if timeout is None else monotonic() + timeout
        while not buffer:
            if not consumer._goes_on():
                # The broker has ended it. If the queue is gone, and not there again, it says so.
                consumer._leave()
                consumer._consume_ahead(self.no_ack, most)
            try:
                self.channel.connection.drain_events(timeout)
            except TimeoutError:
                raise Empty from None
            if not buffer and end is not None:
                timeout = max(0.0, end - monotonic())
        return buffer.popleft()

    def get_nowait(self) -> Message:
        """The next message; `Empty` when there is none."""
        self._refresh()
        if self.buffer:
            return self.consumer._asked_for(self.buffer.popleft())
        message = self.queue.get(no_ack=self.no_ack, accept=self.consumer.accept)
        if message is None:
            raise Empty
        return message

    def put(
        self,
        message: Any,
        serializer: str | None = None,
        headers: Mapping[str, Any] | None = None,
        compression: str | None = None,
        routing_key: str | None = None,
        **kwargs: Any,
    ) -> None:
        """Publish a message; `kwargs` are further arguments of `Producer.publish`."""
        publish: Callable[..., None] = self.producer.publish
        if kwargs:  # a call with `**` takes a twentieth of a message's time in process
            publish = partial(publish, **kwargs)
        publish(
            message, routing_key, serializer=serializer, headers=headers, compression=compression
        )

    def clear(self) -> int:
        """Remove all ready messages; returns how many."""
        return self.consumer.purge()

    def qsize(self) -> int:
        """How many messages are ready in the queue."""
        return self.queue.queue_declare(passive=True).message_count

    def close(self) -> None:
        """Stop consuming: what came and was not got is back in the queue, in order.

        Of a queue that ends with its consumer, like that of a `SimpleBuffer`, it can still be got.
        """
        self._consuming = False
        self.consumer._leave(held=self._take_unseen)

    def _refresh(self) -> None:
        """Forget what the broker has put back into the queue, as the channel was closed or lost."""
        raw = self.channel.current
        if self.buffer and (raw is not self._raw or raw.closed):
            self._take_unseen()
        self._raw = raw

    def _take_unseen(self) -> list[Delivery]:
        """Take the messages that nobody got and that are not settled out of the buffer."""
        unseen = [each for each in self.buffer if not each.acknowledged]
        settled = [each for each in self.buffer if each.acknowledged]
        self.buffer.clear()
        self.buffer.extend(settled)
        return [each._delivery for each in unseen]

    def __len__(self) -> int:
        return self.qsize()

    def __bool__(self) -> bool:
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class SimpleQueue(SimpleBase):
    """A durable queue with an exchange of its own. `name` is its name, or a `Queue` to use."""

    no_ack: bool = False
    queue_opts: ClassVar[dict[str, Any]] = {}
    queue_args: ClassVar[dict[str, Any]] = {}
    exchange_opts: ClassVar[dict[str, Any]] = {"type": "direct"}

    @spelled
    def __init__(  # noqa: PLR0913 -- Kombu's signature
        self,
        channel: Channel | Connection,
        name: str | Queue,
        no_ack: bool | None = None,
        queue_opts: Mapping[str, Any] | None = None,
        queue_args: Mapping[str, Any] | None = None,
        exchange_opts: Mapping[str, Any] | None = None,
        serializer: str | None = None,
        compression: str | None = None,
        accept: Iterable[str] | None = None,
    ) -> None:
        """`queue_opts` and `exchange_opts` are arguments of `Queue` and `Exchange`.

        `queue_args` are the queue's `queue_arguments`.
        """
        queue = name
        if not isinstance(queue, Queue):
            exchange = Exchange(queue, **{**self.exchange_opts, **(exchange_opts or {})})
            queue = Queue(
                queue,
                exchange,
                queue,
                queue_arguments={**self.queue_args, **(queue_args or {})},
                **{**self.queue_opts, **(queue_opts or {})},
            )
        consumer = Consumer(channel, queue, accept=accept)
        [queue] = consumer.queues  # declared: the broker may have named it
        producer = Producer(
            channel,
            queue.exchange,
            serializer=serializer,
            routing_key=queue.routing_key or (queue.name if _by_name(queue) else ""),
            compression=compression,
        )
        super().__init__(channel, producer, consumer, self.no_ack if no_ack is None else no_ack)


def _by_name(queue: Queue) -> bool:
    # A queue that was given without an exchange is reached by its name through the default one.
    return queue.exchange is None or not queue.exchange.name


class SimpleBuffer(SimpleQueue):
    """A queue that lives as long as its connection, without acks and persistence."""

    no_ack = True
    queue_opts: ClassVar[dict[str, Any]] = {
        "durable": False,
        "auto_delete": True,
        "exclusive": True,
    }
    exchange_opts: ClassVar[dict[str, Any]] = {
        "durable": False,
        "delivery_mode": "transient",
        "auto_delete": True,
    }
