"""The test kit's own connection to a real broker, used for inspection and cleanup."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from minibroker_client import Connection
from minibroker_client.exceptions import (
    AccessRefused,
    ChannelException,
    ConnectionException,
    MiniBrokerClientError,
    NotFound,
    ResourceLocked,
)
from minibroker_client.transport.base import Delivery, Listener, TransportChannel

from ...model.access import ResourceKind
from ...model.message import Message
from ...wire.amqp import spec
from ..waiting.deadline import Deadline
from ..watching.messages import QueuedMessage
from .skips import FetchedMessage

DELETE_TIMEOUT = 10.0
"""Seconds to wait for the broker to release an exclusive queue whose connection was dropped."""
REQUEUE_BATCH_SIZE = 16
"""Messages requeued at a time in a quorum queue, which reorders them if over 32 are in flight."""
REQUEUE_TIMEOUT = 2.0
"""Seconds to wait for a requeued batch. Expired or redelivered messages never become
ready again.
"""
DECLARE = {"queue": spec.QueueDeclare, "exchange": spec.ExchangeDeclare}
DELETE = {"queue": spec.QueueDelete, "exchange": spec.ExchangeDelete}


class ControlConnection:
    """A connection to the broker that is separate from the test's clients. Thread-safe.

    All methods raise `OSError` if the broker is unreachable. The error never contains the password.
    """

    def __init__(self, url: str) -> None:
        self._connection = Connection(url, transport_options={"connection_name": "minibroker"})
        self._channel: TransportChannel | None = None
        self._lock = threading.RLock()

    @contextmanager
    def _locked_channel(self) -> Iterator[TransportChannel]:
        with self._lock:
            try:
                yield self._open_channel()
            except (ConnectionException, OSError) as error:
                # The cause is suppressed because its traceback frames contain the password.
                raise OSError(str(error)) from None

    def _open_channel(self) -> TransportChannel:
        try:
            self._connection.connect()
        except MiniBrokerClientError as error:  # such as a rejected login
            raise OSError(str(error)) from None
        if self._channel is None or self._channel.closed:
            self._channel = self._connection._engine.transport_connection.channel(Listener())
        return self._channel

    def product(self) -> str:
        """Return the broker's product name and version."""
        with self._locked_channel():
            properties = self._connection.server_properties
            return (
                f"{properties.get('product', 'a broker')} {properties.get('version', '')}".strip()
            )

    def call(self, method: spec.MethodRecord) -> Any:
        """Send a method and return the reply. Raises `ChannelException` if it is rejected."""
        with self._locked_channel() as channel:
            return channel.call(method)

    def state(self, queue: str) -> spec.QueueDeclareOk:
        """Return a queue's ready-message and consumer counts.

        Raises:
            NotFound: The queue does not exist.
            ResourceLocked: The queue is exclusive to another connection.
        """
        declared: spec.QueueDeclareOk = self.call(spec.QueueDeclare(queue, passive=True))
        return declared

    def states(self, queues: Iterable[str]) -> dict[str, spec.QueueDeclareOk]:
        """Return the counts of several queues, omitting missing and exclusive ones."""
        found = {}
        for name in list(queues):
            with suppress(ChannelException):
                found[name] = self.state(name)
        return found

    def has(self, kind: ResourceKind, name: str) -> bool:
        """Return whether a queue or exchange with this name exists."""
        try:
            with suppress(ResourceLocked):
                self.call(DECLARE[kind](name, passive=True))
        except NotFound:
            return False
        return True

    def peek(
        self,
        queue: str,
        on_fetched: Callable[[list[QueuedMessage]], object] = lambda _: None,
        is_quorum: bool = False,
    ) -> list[QueuedMessage]:
        """Return a queue's ready messages in order, by fetching and then requeuing them.

        This marks the messages as redelivered. `on_fetched` is called with them before they are
        requeued.

        Raises:
            ChannelException: The queue is missing or exclusive, or the broker rejected `basic.get`.
        """
        with self._locked_channel() as channel:
            ready = self.state(queue).message_count
            found: dict[int, QueuedMessage] = {}
            try:
                while len(found) < ready and (fetched := channel.get(queue)) is not None:
                    found[fetched.delivery.tag] = _queued(fetched.delivery)
                on_fetched(list(found.values()))
            finally:
                if found and not channel.closed:
                    self._requeue(channel, queue, list(found), is_quorum)
            return list(found.values())

    def _requeue(
        self, channel: TransportChannel, queue: str, tags: list[int], in_batches: bool
    ) -> None:
        while in_batches and tags:
            batch, tags = tags[:REQUEUE_BATCH_SIZE], tags[REQUEUE_BATCH_SIZE:]
            expected = self.state(queue).message_count + len(batch)
            channel.nack(batch[-1], multiple=True, requeue=True)
            deadline = Deadline(REQUEUE_TIMEOUT)
            while in_batches and self.state(queue).message_count < expected:
                in_batches = deadline.pause()
        if tags:
            channel.nack(tags[-1], multiple=True, requeue=True)
            self.state(queue)  # a round trip, so the nack has been processed

    def delete(self, kind: ResourceKind, name: str) -> None:
        """Delete a queue or exchange if it exists.

        An exclusive queue whose connection was dropped disappears on its own, and this method waits
        for that.

        Raises:
            ResourceLocked: The exclusive queue did not disappear in time.
        """
        deadline = Deadline(DELETE_TIMEOUT)
        while True:
            try:
                # without permission, the test did not create it
                with suppress(NotFound, AccessRefused):
                    self.call(DELETE[kind](name))
                return
            except ResourceLocked:
                if not deadline.pause():
                    raise

    def close(self) -> None:
        """Close the connection."""
        with self._lock, suppress(MiniBrokerClientError, OSError):
            self._connection.close()


def _queued(delivery: Delivery) -> QueuedMessage:
    message = delivery.message
    copy = Message(message.exchange, message.routing_key, message.properties, bytes(message.body))
    return FetchedMessage(copy, delivery.redelivered)
