"""The kit's own connection to a real broker, which asks and cleans up beside the clients."""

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

from ...model.access import Kind
from ...model.message import Message
from ...wire.amqp import spec
from ..waiting.deadline import Deadline
from ..watching.messages import QueuedMessage
from .skips import FetchedMessage

PATIENCE = 10.0
"""Seconds that the broker has to let go of a queue whose connection was cut."""
AT_ONCE = 16
"""Messages that go back to a quorum queue together: beyond 32 on their way it loses their order."""
BACK = 2.0
"""Seconds that they have for it; what has expired, or goes to a consumer, does not come."""
DECLARE = {"queue": spec.QueueDeclare, "exchange": spec.ExchangeDeclare}
DELETE = {"queue": spec.QueueDelete, "exchange": spec.ExchangeDelete}


class ControlConnection:
    """A connection to the broker that no client of the test uses. Thread-safe.

    All methods raise OSError, without a password in its text, when the broker cannot be reached.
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
                # Not its cause: its frames know the password.
                raise OSError(str(error)) from None

    def _opened(self) -> TransportChannel:
        try:
            self._connection.connect()
        except MiniBrokerClientError as error:  # such as a refused login
            raise OSError(str(error)) from None
        if self._channel is None or self._channel.closed:
            self._channel = self._connection.link.channel(Listener())
        return self._channel

    def product(self) -> str:
        """What the broker calls itself, with its version."""
        with self._asking():
            link: Any = self._connection.link
            said = link.protocol.server_properties
            return f"{said.get('product', 'a broker')} {said.get('version', '')}".strip()

    def call(self, method: spec.MethodRecord) -> Any:
        """The broker's answer to a method. Raises the ChannelException that it refuses it with."""
        with self._asking() as channel:
            return channel.call(method)

    def state(self, queue: str) -> spec.QueueDeclareOk:
        """How many messages are ready, and how many consumers there are.

        Raises NotFound, and ResourceLocked for a queue that another connection has to itself.
        """
        declared: spec.QueueDeclareOk = self.call(spec.QueueDeclare(queue, passive=True))
        return declared

    def states(self, queues: Iterable[str]) -> dict[str, spec.QueueDeclareOk]:
        """The same of several queues, without those that are gone or exclusive."""
        found = {}
        for name in list(queues):
            with suppress(ChannelException):
                found[name] = self.state(name)
        return found

    def has(self, kind: Kind, name: str) -> bool:
        """Whether there is such a queue or exchange."""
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
        """What is ready, in order. It is fetched and given back, which makes it redelivered; `seen`
        gets it in between.

        Raises as `state`, and what else the broker has against `basic.get`.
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
            self.state(queue)  # now they are back

    def delete(self, kind: Kind, name: str) -> None:
        """Delete a queue or exchange, if it is there.

        A queue whose only connection was cut goes by itself, and is waited for. Raises
        ResourceLocked when that takes too long.
        """
        deadline = Deadline(PATIENCE)
        while True:
            try:
                with suppress(NotFound, AccessRefused):  # who may not, has not made it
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
