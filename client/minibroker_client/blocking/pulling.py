"""Taking one message at a time, for a blocking `SimpleQueue.get` and `drain_consumer`.

A lasting consumer cannot do that. Without a prefetch limit it receives the whole backlog, and with
a limit it takes the next message as soon as one is acked. So a ready message is fetched with
`basic.get`, and a consumer with a prefetch limit of 1 exists only while the queue is empty and the
application is waiting. Only a queue that depends on having a consumer keeps it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from queue import Empty
from typing import TYPE_CHECKING

from minibroker.common.publish_roles import hand_out
from minibroker.common.real_time import monotonic
from minibroker.common.signals import is_interrupt, reraise_interrupt, suppress_errors
from minibroker.common.urls import LOCAL_SCHEMES
from minibroker.wire.amqp import spec
from minibroker.wire.properties import PSEUDO_QUEUE

from ..channel import Channel
from ..exceptions import ChannelException
from ..lifecycle.channel import ChannelState
from ..lifecycle.consumers import (
    has_delivery_limit,
    needs_lasting_consumer,
)
from ..lifecycle.deliveries import DeliveryBuffer
from ..lifecycle.prefetching import ack_and_convert, without_consumer_timeout
from ..lifecycle.pulling import (
    ONE_AT_A_TIME,
    STALL_INTERVAL,
    SingleConsumers,
    has_limit,
    has_ready_messages,
    is_only_reader,
    is_prefetching_harmless,
    is_test_broker,
    stall_error,
)
from ..lifecycle.reply_texts import is_queue_unavailable
from ..message import ReceivedMessage, SettledMessage
from ..queue import Queue
from ..transport.base import Arguments, ClientChannel, Delivery, Fetched
from ..transport.deadlines import (
    REPLY_GRACE,
    ReplyDeadline,
    ReplyTimeout,
    current_deadline,
    time_until,
)
from ..transport.steps import TRANSPORT_ERRORS, run

if TYPE_CHECKING:
    from ..consumer import Consumer

type Arrival = tuple[Delivery, Queue, ClientChannel]
LONG_WAIT = 0.1
"""Seconds in which a new consumer can be expected to receive a ready message."""
OPEN = ChannelState.OPEN  # a module constant is several times faster than an enum attribute


def _declaration(channel: Channel, queue: Queue) -> spec.QueueDeclare | None:
    """Return what is known about a queue, or `None` if only its name is."""
    declared = channel._lifecycle.declaration_of(queue.name)
    if is_only_reader(declared):  # it may prefetch, unless the default type is quorum
        return run(channel._lifecycle.describe(queue.name))
    is_local = channel._client.parameters.transport in LOCAL_SCHEMES
    is_described = queue.queue_arguments or queue.exclusive or queue.auto_delete
    if declared is not None or queue.name == PSEUDO_QUEUE or not (is_described or is_local):
        return declared
    return spec.QueueDeclare(
        queue.name, False, queue.durable, queue.exclusive, queue.auto_delete,
        arguments=dict(queue.queue_arguments or {}),
    )  # fmt: skip


def _is_test_server(channel: Channel) -> bool:
    socket = channel._transport.socket_channel
    if socket is None or channel._client.parameters.is_shared_directory:
        return False
    return is_test_broker(socket.server_properties)


class Puller:
    """Takes single messages from the queues of a `Consumer` that is not started.

    The consumer decodes each message, and one of its callbacks must add the message to its buffer.

    Args:
        consumer: The consumer.
        protects_quorum: Ignore the channel's prefetch limit for a queue that is declared as quorum.
    """

    def __init__(self, consumer: Consumer, protects_quorum: bool = False) -> None:
        self._consumer = consumer
        self._channel = consumer.channel
        self._in_process = self._channel._is_embedded
        """Whether requests never wait for a reply, so that they need no deadline."""
        self._protects_quorum = protects_quorum
        self._ignores_prefetch = self._may_prefetch = self._auto_ack = False
        self._receive = consumer._receiver(False)
        self._names: set[str | int] = set()
        self._fetched: deque[Queue] = deque()
        """The queues that are read with `basic.get`, in the order in which they are tried."""
        self._kept: dict[str | int, SingleConsumers] = {}
        """The consumers of the other queues, by queue name."""
        self._is_consuming = False
        """Whether one of those consumers has been started."""
        self._has_timed_out = False
        """Whether the last wait on a backend has ended without a message."""

    def _sort_queues(self) -> None:
        """Decide how each of the consumer's queues is read."""
        queues = self._consumer._queues
        for name in self._kept.keys() - queues.keys():
            self._stop(self._kept.pop(name).take_all())
        self._names, self._fetched = set(), deque()
        harmless, quorum = [], []
        is_tested = _is_test_server(self._channel)
        for name, queue in queues.items():
            declared = _declaration(self._channel, queue)
            is_quorum = declared is not None and has_delivery_limit(declared.arguments)
            prefers_consumer = is_tested or bool(queue.consumer_arguments)
            is_lasting = needs_lasting_consumer(declared) or (prefers_consumer and not is_quorum)
            if is_lasting or name in self._kept:
                self._kept.setdefault(name, SingleConsumers())
            else:
                self._fetched.append(queue)
            harmless.append(is_lasting and is_prefetching_harmless(queue.name, declared))
            quorum.append(is_quorum and not is_lasting)
        self._may_prefetch = all(harmless) or PSEUDO_QUEUE in queues
        self._ignores_prefetch = self._protects_quorum and all(quorum)
        self._names = set(queues)  # last, so that an interrupted call is repeated

    def applies(self, timeout: float | None) -> bool:
        """Return whether to use `pull`, instead of starting the consumer and prefetching."""
        consumer = self._consumer
        if consumer._queues.keys() != self._names:
            with ReplyDeadline(timeout):
                self._sort_queues()
        if consumer._active or self._may_prefetch:
            return False
        prefetch = self._channel._lifecycle.prefetch
        # As in AMQP, a new prefetch limit does not affect a consumer that is already running.
        return not has_limit(prefetch) or self._ignores_prefetch or self._is_consuming

    def pull(self, no_ack: bool, timeout: float | None) -> ReceivedMessage | None:  # noqa: C901 -- the hot path
        """Return the next message, waiting up to `timeout` seconds for one.

        Returns:
            The message, or `None` unless the puller `applies`.

        Raises:
            queue.Empty: No message arrived in time.
        """
        consumer, channel = self._consumer, self._channel
        if consumer._channel is not channel or no_ack or self._auto_ack:
            channel = self._update_receiver(no_ack)
        lifecycle, buffer = channel._lifecycle, consumer._buffer
        is_usual = not (lifecycle.prefetch or consumer._active or self._may_prefetch)
        if not ((is_usual and consumer._queues.keys() == self._names) or self.applies(timeout)):
            return None
        end = deadline = None if timeout is None or self._in_process else monotonic() + timeout
        while not buffer:
            fetched = None
            # An idle loop skips `basic.get`, which SQS would bill in addition to its long poll.
            is_idle = self._has_timed_out and (timeout is None or timeout >= LONG_WAIT)
            self._has_timed_out = False
            try:
                for queue in () if is_idle else self._fetched:
                    fetched = (
                        channel._transport.get(queue.name, self._auto_ack)
                        if deadline is None and lifecycle.state is OPEN
                        else self._fetch_until(queue, deadline)
                    )
                    if fetched is not None:
                        consumer._pulled_from = queue
                        break
            except TRANSPORT_ERRORS as error:
                reraise_interrupt()
                if not self._is_handled_by_draining(error):
                    channel._transactions.on_error()
                    raise
            if fetched is None:
                end = end or (None if timeout is None else monotonic() + timeout)
                for delivery, queue, _ in self._wait(end, no_ack):
                    self._pass_on(delivery, queue)
            else:
                self._fetched.rotate(-1)  # so that no queue starves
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

    def _pass_on(self, delivery: Delivery, queue: Queue) -> None:
        self._consumer._pulled_from = queue
        self._receive(delivery)

    def _fetch_until(self, queue: Queue, end: float | None) -> Fetched | None:
        if end is None:
            return self._channel._lifecycle.usable_transport.get(queue.name, self._auto_ack)
        token = current_deadline.set(end)  # `ReplyDeadline`, inlined for the hot path
        try:
            return self._channel._lifecycle.usable_transport.get(queue.name, self._auto_ack)
        except ReplyTimeout:
            raise Empty from None
        finally:
            current_deadline.reset(token)

    def _ack_until(self, end: float, message: ReceivedMessage) -> SettledMessage:
        with ReplyDeadline(end - monotonic()):
            return ack_and_convert(message, SettledMessage)

    def _update_receiver(self, no_ack: bool) -> Channel:
        channel = self._consumer.channel
        if channel is not self._channel:
            self._stop_kept_consumers()
        # Normally `no_ack` is emulated by an ack after decoding, so that an undecodable message is
        # not lost. A transaction would delay that ack.
        auto_ack = self._auto_ack if self._is_consuming else no_ack and channel._transactional
        if channel is not self._channel or auto_ack != self._auto_ack:
            self._channel, self._auto_ack = channel, auto_ack
            self._receive = self._consumer._receiver(auto_ack)
        return channel

    def _is_handled_by_draining(self, error: BaseException) -> bool:
        """Return whether `drain_events` will recover, or raise the channel's own error."""
        channel, raw = self._channel, self._channel._transport
        if channel._lifecycle.closed or not raw.closed:
            return False
        if isinstance(error, ChannelException) and is_queue_unavailable(error):
            return True  # a consumer waits for the queue's cluster node
        if not isinstance(error, channel._client.recoverable_connection_errors):
            return False
        return channel._client._engine.recovers or not raw.lost

    def _wait(self, end: float | None, no_ack: bool) -> list[Arrival]:
        """Wait for a message, with a temporary consumer on each queue that has no lasting one.

        Returns:
            The deliveries of the temporary consumers. There are none if a lasting consumer has
            filled the buffer, the broker cancelled a consumer, or the channel was lost.

        Raises:
            queue.Empty: No message arrived before the monotonic time `end`.
        """
        channel, buffer, start = self._channel, self._consumer._buffer, monotonic()
        if end is not None and end <= start and not (channel._transport.closed or self._kept):
            raise Empty
        arrived: list[Arrival] = []
        temporary: list[str] = []
        deadline, is_waiting = ReplyDeadline(time_until(end)), True

        def on_delivery(queue: Queue, _tag: str, delivery: Delivery) -> None:
            if is_waiting:
                arrived.append((delivery, queue, channel._transport))
            else:  # an auto-ack message from a broker that answered the cancel late
                self._pass_on(delivery, queue)

        try:
            with deadline:
                for queue in self._fetched:
                    self._consume(queue, queue.consumer_arguments, on_delivery, temporary)
                tags = temporary + self._start_kept_consumers(no_ack)
            if self._kept and end is not None and monotonic() - start < REPLY_GRACE:
                end += monotonic() - start  # a short timeout must still allow for a delivery
            expired = not self._drain_until(end, tags, arrived)
            # A message that arrives during the cancel is returned too, instead of being requeued.
            with deadline:
                surplus = [tag for each in self._kept.values() for tag in each.take_surplus()]
                for tag in temporary + surplus:
                    channel._stop_consumer(tag, dispatch=True)
        except BaseException:
            with deadline:
                self._abandon(temporary, arrived)
            raise
        is_waiting = False
        valid = [each for each in arrived if self._auto_ack or not each[2].closed]
        if expired and not (valid or buffer):
            # On a socket, `basic.get` must run, because it keeps the order after a late cancel.
            self._has_timed_out = channel._client.capabilities._is_backend
            raise Empty
        return valid

    def _drain_until(self, end: float | None, tags: list[str], arrived: list[Arrival]) -> bool:
        """Wait for a message or the end of a consumer. Returns `False` after a timeout.

        Raises:
            PrefetchRequired: A queue withholds its messages, because an earlier one is unsettled.
        """
        lifecycle = self._channel._lifecycle
        while self._kept and self._may_stall():
            check_at = monotonic() + STALL_INTERVAL
            if self._drain(check_at if end is None else min(end, check_at), tags, arrived):
                return True
            with ReplyDeadline(0):
                stalled = [
                    each for each in self._may_stall() if run(has_ready_messages(lifecycle, each))
                ]
            if stalled and not self._drain(monotonic() + STALL_INTERVAL, tags, arrived):
                raise stall_error(stalled[0])
            if time_until(end) == 0:
                break
        return self._drain(end, tags, arrived)

    def _may_stall(self) -> list[str]:
        lifecycle, kept = self._channel._lifecycle, self._kept
        return [str(name) for name, each in kept.items() if each.may_stall(lifecycle, str(name))]

    def _drain(self, end: float | None, tags: list[str], arrived: list[Arrival]) -> bool:
        channel, buffer = self._channel, self._consumer._buffer
        while not (arrived or buffer) and all(map(channel._lifecycle.consumers.__contains__, tags)):
            try:
                channel._client.drain_events(time_until(end))
            except TimeoutError:
                reraise_interrupt()
                return False
        return True

    def _start_kept_consumers(self, no_ack: bool) -> list[str]:
        """Make sure that each lasting queue can deliver, and return the running consumers' tags."""
        lifecycle, running = self._channel._lifecycle, []
        for name, kept in self._kept.items():
            kept.tags = [tag for tag in kept.tags if tag in lifecycle.consumers]
            if not (kept.can_deliver(lifecycle) or (self._auto_ack and kept.tags)):
                queue, self._is_consuming = self._consumer._queues[name], True
                arguments = queue.consumer_arguments
                if no_ack and has_delivery_limit(queue.queue_arguments):
                    arguments = without_consumer_timeout(arguments)
                self._consume(queue, arguments, partial(self._keep, kept), kept.tags)
            running += kept.tags
        return running

    def _keep(self, kept: SingleConsumers, queue: Queue, tag: str, delivery: Delivery) -> None:
        """Pass the delivery of a lasting consumer on, whenever it is dispatched."""
        buffer = self._consumer._buffer
        kept.record(tag, None)
        self._pass_on(delivery, queue)
        if buffer and buffer[-1]._delivery is delivery:
            kept.record(tag, buffer[-1])

    def _consume(
        self,
        queue: Queue,
        arguments: Arguments,
        callback: Callable[[Queue, str, Delivery], None],
        tags: list[str],
    ) -> None:
        """Start a consumer with a prefetch limit of 1, and add its tag to `tags`.

        The channel keeps its own limits.
        """
        channel = self._channel
        lifecycle, raw = channel._lifecycle, channel._lifecycle.usable_transport
        tag = f"{self._consumer.tag_prefix or 'ctag'}{next(self._consumer._tags)}"
        consumer = lifecycle.new_consumer(
            queue.name, partial(callback, queue, tag), self._auto_ack, False,
            arguments, ONE_AT_A_TIME,
        )  # fmt: skip
        tags.append(tag)
        lifecycle.consumers.add(tag, consumer, None)  # First, so that a reconnect starts it too.
        lifecycle.consumers.allow_quiet_end(tag)
        try:
            lifecycle.start_consumer(raw, consumer, tag)
        except BaseException as error:
            if is_interrupt(error) or not self._is_handled_by_draining(error):
                with suppress_errors(*TRANSPORT_ERRORS):
                    self._stop([tags.pop()])
                raise

    def _abandon(self, tags: list[str], arrived: list[Arrival]) -> None:
        """End an interrupted wait. Its messages are requeued, or buffered in auto-ack mode."""
        unread: DeliveryBuffer[ReceivedMessage] = DeliveryBuffer()
        for delivery, _, _ in () if self._auto_ack else arrived:
            unread.hold(delivery)
        for tag in tags:
            with suppress_errors(*TRANSPORT_ERRORS):
                self._channel._stop_consumer(tag, unread)
        for delivery, queue, _ in arrived if self._auto_ack else ():
            self._pass_on(delivery, queue)

    def _stop(self, tags: list[str]) -> None:
        for tag in tags:
            self._channel._stop_consumer(tag, self._consumer._buffer)

    def _stop_kept_consumers(self) -> None:
        for kept in self._kept.values():
            self._stop(kept.take_all())
        self._is_consuming = False

    @property
    def needs_closing(self) -> bool:
        """Whether a consumer is running, or a message that was not returned is still unacked."""
        buffer = self._consumer._buffer
        return self._is_consuming or bool(buffer._held) or not all(m.acknowledged for m in buffer)

    def close(self) -> None:
        """Cancel the lasting consumers, and requeue unread and undecodable messages."""
        self._stop_kept_consumers()
        if self.needs_closing:
            requeued = run(self._consumer._buffer.requeue(self._channel._transport))
            self._channel._lifecycle.transaction.record_requeue(requeued)
