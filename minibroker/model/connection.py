"""The broker side of a connection: its channels, exclusive queues and delivery queue.

The connection's owner (a server or an in-process client) drains the delivery queue, and can ask to
be woken when an item is added.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, ClassVar, cast

from ..common.delivery_index import DeliveryIndex
from ..errors import AMQPError, ConnectionForced
from ..wire.fields import Table
from .access import UNRESTRICTED, Access, AnswerPending
from .channel import Channel
from .client_errors import Client, ErrorGroup, ErrorKind
from .connection_prefetch import ConnectionPrefetch
from .events import Blocked, Cancelled, ChannelClosed, Confirmed, Returned, Unblocked
from .limits import check_channel_limits
from .locks import BrokerLock
from .queues import BaseQueue, Consumer, Entry

if TYPE_CHECKING:
    from .overdue import Demand
    from .vhost import VHost

type Event = Blocked | Cancelled | ChannelClosed | Confirmed | Returned | Unblocked


def _index_key(item: Entry | Event) -> tuple[Channel | None, str, bool] | None:
    """Return a delivery's channel, consumer tag and `no_ack`, or None for an event.

    A cancellation gets a key that matches no consumer, because it stays in line with deliveries.
    """
    if isinstance(item, Entry) and (consumer := item.consumer) is not None:
        return consumer.channel, consumer.tag, consumer.no_ack
    return (None, "", False) if isinstance(item, Entry | Cancelled) else None


class AbstractServerConnection(ABC):
    """The peer that drains the delivery queue of a network client's connection."""

    protocol: str
    """The protocol name shown to administrators."""
    client_properties: Table
    reports_counts: ClassVar[bool] = False
    """Whether replies have message counts, so that a request may wait for overdue messages."""

    @abstractmethod
    def wake(self) -> None:
        """Schedule draining the delivery queue. Called from any thread, under the broker lock."""

    def describe_client(self) -> Client:
        """Return the client as the broker's error log identifies it."""
        return Client(self.protocol, "")


class Connection:
    """A connection to one virtual host. Thread-safe: client calls acquire the broker lock."""

    _channel_type: type[Channel] = Channel
    """The class that `channel` instantiates. The test kit and backends substitute a subclass."""
    _is_local: ClassVar[bool] = False
    """Whether publishers are in this process, and so may modify objects after publishing them."""

    def __init__(
        self,
        vhost: VHost,
        user: str = "guest",
        access: Access = UNRESTRICTED,
        server_connection: AbstractServerConnection | None = None,
    ) -> None:
        self.vhost = vhost
        self.user = user
        self.access = access
        self._client_id: str | None = None
        """The MQTT client identifier, for topic permissions."""
        self.name = ""
        """The connection's name in logs and reports."""
        vhost.broker.churn.connection_created += 1
        self.number = next(vhost.broker.connection_numbers)
        self._address = f"in process {self.number}"
        """The name shown in the management interfaces: for TCP, both socket addresses."""
        self._opened_at = vhost.now()
        """When the connection was opened, in milliseconds since the epoch."""
        self._listed = True
        """Whether the management interfaces list the connection. Their own connections
        are hidden.
        """
        self._server_connection = server_connection
        """The server's state for this client, or None for an in-process connection."""
        self._may_impersonate = False
        """Whether the user may publish with another user's `user_id`."""
        self.waives_default_timeout = False
        """Whether consumers time out only if a consumer timeout is configured explicitly."""
        self._marks_jobs = False
        """Whether the client reports the role of each publish; see `common.publish_roles`."""
        self._probes_queues = False
        """Whether the client handles a rejected queue declaration as an ordinary answer."""
        self._returns_rejected = False
        """Whether the client does without confirms: a rejected message is returned to it, and an
        empty transaction waits for its earlier messages to be on disk.
        """
        self._is_bridge_source = False
        """Whether a bridge consumes here. `drop_oldest` may then drop the unacked deliveries, and
        requeueing them does not count towards a delivery limit.
        """
        self.delivery_queue: deque[Entry | Event] = deque()
        """Pending deliveries and events for the client, in order."""
        self._delivery_index = DeliveryIndex(_index_key, enabled=False)
        """Speeds up removals from the delivery queue, once a `DeliveryReader` has enabled it."""
        self._needs_wakeup = server_connection is not None
        """Whether to wake the owner when an item is added to the delivery queue."""
        self.channels: list[Channel] = []
        self._prefetch: ConnectionPrefetch | None = None
        self._channels_opened = 0
        """The total number of channels opened so far."""
        self._exclusive_queues: dict[str, BaseQueue] = {}
        """The exclusive queues, which are deleted when the connection closes."""
        self.closed = False
        self._error: AMQPError | None = None
        """The reason, if the broker closed the connection."""
        self._send_budget: int | None = None
        """Bytes that may still be added to the delivery queue before consumers are paused. None
        means unlimited. The owner renews the budget with `_refill_send_budget`.
        """
        self._congested = False
        """Whether consumers are paused because the send budget is used up."""
        self._closing = False
        self._unsent_reply_bytes = 0
        """The bytes of direct replies that count towards the memory limit until they are sent."""

    def _count_unsent_reply(self, size: int) -> None:
        """Count a direct reply towards the memory limit while the connection is congested."""
        alarm = self.vhost.broker.alarm
        if alarm is not None:
            self._unsent_reply_bytes += size
            alarm.reserve(size)

    def _release_unsent_replies(self) -> None:
        size, self._unsent_reply_bytes = self._unsent_reply_bytes, 0
        if size and self.vhost.broker.alarm is not None:
            self.vhost.broker.alarm.release(size)

    def _pause_consumers(self) -> None:
        """Pause the connection's consumers because its delivery queue is full."""
        self._congested = True
        for channel in self.channels:
            for consumer in channel.consumers.values():
                if consumer.queue.stores_messages:
                    consumer.queue.consumers.pause(consumer)

    def _refill_send_budget(self, send_budget: int) -> None:
        """Set a new send budget in bytes and resume consumers, after the queue was drained."""
        self._send_budget = send_budget
        if self._congested and not self._closing:
            self._congested = False
            self._release_unsent_replies()
            for channel in list(self.channels):
                channel._resume()
            if self._prefetch is not None:
                self._prefetch.dispatch()

    def _set_prefetch(self, limit: int) -> None:
        """Limit the unacked deliveries of all consumers together (`jobs.qos`). 0 stops them."""
        with self.vhost.lock:
            if self._prefetch is None:
                self._prefetch = ConnectionPrefetch(limit)
                for channel in self.channels:
                    channel._join_connection_prefetch(self._prefetch)
            self._prefetch.limit = limit
            self._prefetch.dispatch()

    def _stop_deliveries(self) -> None:
        """Pause the consumers permanently; see `BrokerModel.stop_deliveries`. Requires the lock."""
        self._closing = True
        self._pause_consumers()

    def _close_reason(self) -> AMQPError:
        """Return the error with which the broker closed the connection."""
        return self._error or ConnectionForced("the connection was closed by the broker")

    def _record_error(self, kind: ErrorKind, error: AMQPError) -> ErrorGroup:
        """Add an error that ends a channel, a link or the connection to the broker's error log."""
        served, vhost = self._server_connection, self.vhost
        with vhost.lock:
            local = Client("in process", self.user, vhost.name, self.name)
            return vhost.broker.client_errors.add(
                "passive" if error._is_passive else kind,
                local if served is None else served.describe_client(),
                error._description,
                error._refused_exchange,
            )

    def channel(self, number: int | None = None) -> Channel:
        """Open a new channel.

        Args:
            number: The channel number. `None` assigns the next one.

        Returns:
            The open channel.

        Raises:
            ConnectionForced: The connection is closed.
            NotAllowed: The user's channel limit is reached.
        """
        with self.vhost.lock:
            if self.closed:
                raise ConnectionForced("the connection is closed")
            check_channel_limits(self.vhost.broker, self.user)
            if self.access.is_external:  # RabbitMQ caches a service's answers per channel
                self.access.forget()
            self._channels_opened += 1
            channel = self._channel_type(self, self._channels_opened if number is None else number)
            self.channels.append(channel)
            self.vhost.broker.churn.channel_created += 1
            return channel

    def _send(self, event: Event) -> None:
        """Append an event to the delivery queue."""
        self.delivery_queue.append(event)
        if self._needs_wakeup:
            self._wake()

    def _wake(self) -> None:
        """Wake the owner. Errors are logged, not raised: the caller may be another client."""
        try:
            self._wake_owner()
        except Exception as error:  # noqa: BLE001 -- reported below
            self.vhost.broker.on_error(f"waking the client of {self.name or 'a connection'}", error)

    def _wake_owner(self) -> None:
        """Wake the server once. It sets `_needs_wakeup` again after draining the delivery queue."""
        self._needs_wakeup = False
        if self._server_connection is not None:
            self._server_connection.wake()

    def _discard_pending(self, channel: Channel, only: Consumer | None = None) -> set[Entry]:
        """Remove a channel's pending manual-ack deliveries from the delivery queue.

        If `only` is given, remove only that consumer's deliveries, and return them.
        """
        if not channel._had_consumers[0]:  # there are none, so skip the scan
            return set()
        index, queue = self._delivery_index, self.delivery_queue
        if only is None and index.update(queue):
            index.take(queue, [key for key in index.keys if key and key[::2] == (channel, False)])
            return set()
        return self._discard(
            lambda each: each.channel is channel and not each.no_ack and only in {None, each}
        )

    def _take_pending(self, channel: Channel, tag: str) -> list[Entry]:
        """Remove a consumer's pending deliveries from the delivery queue and return them in order.

        The caller must settle or requeue them. Requires the lock.
        """
        keys = (channel, tag, False), (channel, tag, True)
        return cast("list[Entry]", self._delivery_index.take(self.delivery_queue, keys))

    def _take_all(self) -> list[Entry | Event]:
        """Empty the delivery queue and return its items in order. Requires the lock.

        A thread that concurrently drains the head without the lock loses nothing, and still gets
        items in order after the caller has re-added some.
        """
        return self._delivery_index.take_all(self.delivery_queue)

    def _discard(self, predicate: Callable[[Consumer], bool]) -> set[Entry]:
        """Remove and return the pending deliveries of consumers that match `predicate`."""
        items = self._take_all()
        consumers = {item.consumer for item in items if isinstance(item, Entry)}
        selected = {each for each in consumers if each is not None and predicate(each)}
        self.delivery_queue.extend(
            [item for item in items if not isinstance(item, Entry) or item.consumer not in selected]
        )
        return {item for item in items if isinstance(item, Entry) and item.consumer in selected}

    def close(self, error: AMQPError | None = None) -> None:
        """Close all channels, then delete the exclusive queues. Closing twice does nothing.

        All consumers are detached before any message is requeued. Otherwise a message would pass
        through each closing channel in turn and be requeued more often than it was delivered.

        Args:
            error: The reason to report to the client, if the broker initiates the close.
        """
        if self.vhost.broker.inherited_by_fork:
            self.closed = True
            return
        with self.vhost.lock:
            if self.closed:
                return
            self.closed = True
            self._error = error
            channels, self.channels = self.channels, []
            consumed_queues = [channel._begin_close() for channel in channels]
            in_batches = sum(len(each._unacked) for each in channels) > self.vhost.work_batch_size
            for channel, queues in zip(channels, consumed_queues, strict=True):
                channel._finish_close(queues, in_batches)
            for queue in list(self._exclusive_queues.values()):
                self.vhost.remove_queue(queue)
            self.vhost.connections.discard(self)
            self._release_unsent_replies()
            self.vhost.broker.churn.connection_closed += 1
            if self._needs_wakeup:
                self._wake()
        self._discard(lambda consumer: not consumer.no_ack)  # slow, so done outside the lock

    def _run_to_completion(self, step: Callable[[], bool]) -> None:
        """Call `step` until it returns False, letting other threads run between the calls.

        Only subclasses whose thread may wait implement this. The base class does nothing, and
        timers finish the work.
        """

    def _await_overdue(self, name: str, demand: Demand = "all") -> None:
        """Let a queue receive its overdue messages before a request counts or removes them.

        Call it before the request has any effect, and without acquiring the broker lock.
        """
        overdue = self.vhost.broker.overdue
        if overdue is not None and overdue.is_pending(self.vhost, name, demand):
            release = partial(overdue.release, self.vhost, name, demand)
            if self._server_connection is None:
                release()
            elif self._server_connection.reports_counts:
                raise AnswerPending(release)  # the server runs it in a thread, and then retries

    def _disable_after_fork(self, lock: BrokerLock) -> None:
        """Disable the connection in a forked child; see `BrokerModel.disable_after_fork`."""
        self._take_all()
        for channel in self.channels:
            channel.lock = lock


class WaitableConnection(Connection):
    """A connection whose client runs in this process, and blocks until the delivery queue fills."""

    @abstractmethod
    def _wait(self, timeout: float | None = None) -> None:
        """Block until a delivery or event is queued. Raises `TimeoutError` after `timeout`."""

    @abstractmethod
    def _wait_until(
        self, condition: Callable[[], bool], seconds: float, *, may_commit: bool = True
    ) -> None:
        """Let pending confirms arrive, and wait at most `seconds` for `condition` to hold."""
