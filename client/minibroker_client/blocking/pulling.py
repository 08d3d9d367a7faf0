"""Taking one message at a time from a queue, for a blocking `SimpleQueue.get`.

A lasting consumer cannot do that. Without a prefetch limit it receives the whole backlog. With a
limit it takes the next message as soon as one is acked, and stalls an application that gets several
messages before it acks them. So a ready message is fetched with `basic.get`, and a consumer with a
prefetch limit of 1 exists only while the queue is empty and the application is waiting.
"""

from __future__ import annotations

from collections.abc import Callable
from queue import Empty

from minibroker.common.publish_roles import hand_out
from minibroker.common.real_time import monotonic
from minibroker.common.signals import reraise_interrupt, suppress_errors
from minibroker.common.urls import LOCAL_SCHEMES
from minibroker.wire.amqp import spec
from minibroker.wire.properties import PSEUDO_QUEUE

from ..channel import Channel
from ..consumer import Consumer
from ..lifecycle.channel import ChannelState
from ..lifecycle.consumers import StartedConsumer, change_prefetch, has_delivery_limit
from ..lifecycle.deliveries import DeliveryBuffer
from ..lifecycle.prefetching import ack_and_convert
from ..message import ReceivedMessage, SettledMessage
from ..queue import Queue
from ..transport.base import ClientChannel, Delivery, Fetched
from ..transport.deadlines import ReplyDeadline, ReplyTimeout, current_deadline, time_until
from ..transport.steps import TRANSPORT_ERRORS, run

ONE_AT_A_TIME = (spec.BasicQos(0, 1, False),)
OPEN = ChannelState.OPEN  # a module constant is several times faster than an enum attribute


def can_pull(queue: Queue, scheme: str) -> bool:
    """Return whether a queue can be read without a lasting consumer, and should be by default."""
    arguments = queue.queue_arguments or {}
    if (
        queue.auto_delete
        or queue.name == PSEUDO_QUEUE
        or arguments.get("x-single-active-consumer")
        or arguments.get("x-queue-type") == "stream"
    ):
        return False
    # Requeuing a prefetched message would count toward a delivery limit, on any transport.
    if has_delivery_limit(arguments):
        return True
    # Over a network, a round trip per message would be too slow, so `get` prefetches as in Kombu.
    return scheme in LOCAL_SCHEMES and not queue.consumer_arguments


def empty_error(channel: Channel, queue: Queue) -> Empty:
    """Return the exception for an empty queue, with a note if its messages were discarded."""
    error = Empty()
    channel._client._engine.explain_discards(error, queue.name)
    return error


class Puller:
    """Takes single messages from a queue on behalf of a `Consumer` that is not started.

    The consumer decodes each message, and one of its callbacks must add the message to its buffer.
    """

    def __init__(self, consumer: Consumer, queue: Queue, in_process: bool) -> None:
        self._in_process = in_process
        """Whether requests never wait for a reply, so that they need no deadline."""
        self._consumer = consumer
        self._queue = queue
        self._ignores_prefetch = has_delivery_limit(queue.queue_arguments)
        self._channel = consumer.channel
        self._auto_ack = False
        self._receive = consumer._receiver(False)

    def pull(self, no_ack: bool, timeout: float | None) -> ReceivedMessage | None:  # noqa: C901 -- the hot path
        """Return the next message, waiting up to `timeout` seconds for one.

        Returns:
            The message, or `None` if the application has configured a lasting consumer: it has set
            a prefetch limit, added a queue or started the consumer.

        Raises:
            queue.Empty: No message arrived in time.
        """
        consumer, channel = self._consumer, self._channel
        if consumer._channel is not channel or no_ack or self._auto_ack:
            channel = self._update_receiver(no_ack)
        lifecycle = channel._lifecycle
        prefetch = lifecycle.prefetch
        if prefetch and not self._ignores_prefetch and any(q.prefetch_count for q in prefetch):
            return None
        if consumer._active or len(consumer._queues) > 1:
            return None
        buffer = consumer._buffer
        end = deadline = None if timeout is None or self._in_process else monotonic() + timeout
        while not buffer:
            try:
                fetched = (
                    channel._transport.get(self._queue.name, self._auto_ack)
                    if deadline is None and lifecycle.state is OPEN
                    else self._fetch_until(deadline)
                )
            except channel._client.recoverable_connection_errors:
                reraise_interrupt()
                if not self._is_handled_by_draining():
                    raise
                fetched = None
            if fetched is None:
                end = end or (None if timeout is None else monotonic() + timeout)
                for delivery in self._wait(end):
                    self._receive(delivery)
            else:
                self._receive(fetched[0])
        message = buffer.popleft()
        if no_ack and not self._auto_ack:
            return (
                ack_and_convert(message, SettledMessage)
                if deadline is None
                else self._ack_until(deadline, message)
            )
        if channel._directory_id:
            hand_out(message)
        return message

    def _fetch_until(self, end: float | None) -> Fetched | None:
        if end is None:
            return self._channel._usable_transport.get(self._queue.name, self._auto_ack)
        token = current_deadline.set(end)  # `ReplyDeadline`, inlined for the hot path
        try:
            return self._channel._usable_transport.get(self._queue.name, self._auto_ack)
        except ReplyTimeout:
            raise Empty from None
        finally:
            current_deadline.reset(token)

    def _ack_until(self, end: float, message: ReceivedMessage) -> SettledMessage:
        with ReplyDeadline(end - monotonic()):
            return ack_and_convert(message, SettledMessage)

    def _update_receiver(self, no_ack: bool) -> Channel:
        channel = self._consumer.channel
        # Normally `no_ack` is emulated by an ack after decoding, so that an undecodable message is
        # not lost. A transaction would delay that ack.
        auto_ack = no_ack and channel._transactional
        if channel is not self._channel or auto_ack != self._auto_ack:
            self._channel, self._auto_ack = channel, auto_ack
            self._receive = self._consumer._receiver(auto_ack)
        return channel

    def _is_handled_by_draining(self) -> bool:
        """Return whether `drain_events` will reconnect, or raise the channel's error."""
        channel, raw = self._channel, self._channel._transport
        if channel._lifecycle.closed or not raw.closed:
            return False
        return channel._client._engine.recovers or not raw.lost

    def _wait(self, end: float | None) -> list[Delivery]:
        """Wait for a message with a temporary consumer.

        Returns:
            The delivery, or none if the broker cancelled the consumer or the channel was lost.
            Prefetch limits do not apply in auto-ack mode, where there may be several.

        Raises:
            queue.Empty: No message arrived before the monotonic time `end`.
        """
        channel, buffer = self._channel, self._consumer._buffer
        if end is not None and end <= monotonic() and not channel._transport.closed:
            raise empty_error(channel, self._queue)
        arrived: list[tuple[Delivery, ClientChannel]] = []
        tag, expired = f"{self._consumer.tag_prefix or 'ctag'}{next(Consumer._tags)}", False
        deadline, is_waiting = ReplyDeadline(time_until(end)), True

        def on_delivery(delivery: Delivery) -> None:
            if is_waiting:
                arrived.append((delivery, channel._transport))
            else:  # an auto-ack message from a broker that answered the cancel late
                self._receive(delivery)

        try:
            with deadline:
                self._consume(tag, on_delivery)
            while not (arrived or expired or buffer) and tag in channel._consumers:
                try:
                    channel._client.drain_events(time_until(end))
                except TimeoutError:
                    reraise_interrupt()
                    expired = True
            # A message that arrives during the cancel is returned too, instead of being requeued.
            with deadline:
                channel._stop_consumer(tag, dispatch=True)
        except BaseException:
            with deadline:
                self._abandon(tag, arrived)
            raise
        is_waiting = False
        deliveries = [each for each, source in arrived if self._auto_ack or not source.closed]
        if expired and not (deliveries or buffer):
            raise empty_error(channel, self._queue)
        return deliveries

    def _consume(self, tag: str, callback: Callable[[Delivery], None]) -> None:
        """Start a consumer with a prefetch limit of 1, and keep the channel's own limits."""
        channel, queue = self._channel, self._queue
        lifecycle, raw = channel._lifecycle, channel._usable_transport
        consumer = lifecycle.new_consumer(
            queue.name, callback, self._auto_ack, False, queue.consumer_arguments, ONE_AT_A_TIME
        )
        lifecycle.consumers.add(tag, consumer, None)  # First, so that a reconnect starts it too.
        lifecycle.consumers.allow_quiet_end(tag)
        try:
            self._start(raw, consumer, tag)
        except channel._client.recoverable_connection_errors:
            reraise_interrupt()
            if not self._is_handled_by_draining():
                raise

    def _start(self, raw: ClientChannel, consumer: StartedConsumer, tag: str) -> None:
        prefetch, socket = self._channel._lifecycle.prefetch, raw.socket_channel
        is_shared = self._channel._client.parameters.is_shared_directory
        if socket is not None and is_shared and not (prefetch or consumer.arguments):
            method = spec.BasicConsume(consumer.queue, tag, no_ack=consumer.no_ack)
            socket.consume_with_prefetch(method, consumer.callback, 1)
            return
        try:
            run(change_prefetch(raw, prefetch, ONE_AT_A_TIME))
            consumer.start(raw, tag)
        finally:
            if not raw.closed:
                run(change_prefetch(raw, ONE_AT_A_TIME, self._channel._lifecycle.prefetch))

    def _abandon(self, tag: str, arrived: list[tuple[Delivery, ClientChannel]]) -> None:
        """End an interrupted wait. Its messages are requeued, or buffered in auto-ack mode."""
        unread: DeliveryBuffer[ReceivedMessage] = DeliveryBuffer()
        for delivery, _ in () if self._auto_ack else arrived:
            unread.hold(delivery)
        with suppress_errors(*TRANSPORT_ERRORS):
            self._channel._stop_consumer(tag, unread)
        for delivery, _ in arrived if self._auto_ack else ():
            self._receive(delivery)

    @property
    def holds_undecodable(self) -> bool:
        """Whether a message failed to decode, and stays unacked until `close`."""
        return bool(self._consumer._buffer._held)

    def close(self) -> None:
        """Requeue the messages that failed to decode."""
        if self.holds_undecodable:
            requeued = run(self._consumer._buffer.requeue(self._channel._transport))
            self._channel._lifecycle.transaction.record_requeue(requeued)
