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
from minibroker_client.transport.base import Listener, TransportChannel

from ...model.access import ResourceKind
from ...model.message import Message
from ...wire.amqp import spec
from ..waiting.deadline import Deadline
from ..watching.messages import QueuedMessage
from .skips import FetchedMessage

PATIENCE = 10.0
"""Seconds to wait for the broker to release an exclusive queue whose connection was dropped."""
AT_ONCE = 16
"""Messages requeued at a time in a quorum queue, which reorders them if over 32 are in flight."""
BACK = 2.0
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
    def _asking(self) -> Iterator[TransportChannel]:
        with self._lock:
            try:
                yield self._opened()
            except (ConnectionException, OSError) as error:
                # The cause is suppressed because its traceback frames contain the password.
                raise OSError(str(error)) from None

    def _opened(self) -> TransportChannel:
        try:
            self._connection.connect()
        except MiniBrokerClientError as error:  # such as a rejected login
            raise OSError(str(error)) from None
        if self._channel is None or self._channel.closed:
            self._channel = self._connection.link.channel(Listener())
        return self._channel

    def product(self) -> str:
        """Return the broker's product name and version."""
        with self._asking():
            link: Any = self._connection.link
            said = link.protocol.server_properties
            return f"{said.get('product', 'a broker')} {said.get('version', '')}".strip()

    def call(self, method: spec.MethodRecord) -> Any:
        """Send a method and return the reply. Raises `ChannelException` if it is rejected."""
        with self._asking() as channel:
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

    def look(
        self,
        queue: str,
        seen: Callable[[list[QueuedMessage]], object] = lambda _: None,
        is_quorum: bool = False,
    ) -> list[QueuedMessage]:
        """Return a queue's ready messages in order, by fetching and then requeuing them.

        This marks the messages as redelivered. `on_fetched` is called with them before they are
        requeued.

        Raises:
            ChannelException: The queue is missing or exclusive, or the broker rejected `basic.get`.
        """
        with self._asking() as channel:
            there = self.state(queue).message_count
            found: dict[int, QueuedMessage] = {}
            try:
                while len(found) < there and (fetched := channel.get(queue)) is not None:
                    found[fetched.delivery.tag] = _queued(fetched.delivery)
                seen(list(found.values()))
            finally:
                if found and not channel.closed:
                    self._give_back(channel, queue, list(found), is_quorum)
            return list(found.values())

    def _give_back(
        self, channel: TransportChannel, queue: str, tags: list[int], slowly: bool
    ) -> None:
        while slowly and tags:
            some, tags = tags[:AT_ONCE], tags[AT_ONCE:]
            all_back = self.state(queue).message_count + len(some)
            channel.nack(some[-1], multiple=True, requeue=True)
            deadline = Deadline(BACK)
            while slowly and self.state(queue).message_count < all_back:
                slowly = deadline.pause()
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
        deadline = Deadline(PATIENCE)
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


def _queued(delivery: Any) -> QueuedMessage:
    message = delivery.message
    copy = Message(message.exchange, message.routing_key, message.properties, bytes(message.body))
    return FetchedMessage(copy, delivery.redelivered)
