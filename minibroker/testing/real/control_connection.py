"""The kit's own connection to a real broker, which asks and cleans up beside the clients."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, NoReturn

from minibroker_client import Connection
from minibroker_client.exceptions import (
    ChannelException,
    ConnectionException,
    MiniBrokerClientError,
    NotFound,
    ResourceLocked,
)
from minibroker_client.transport.base import Listener, TransportChannel

from ...model.message import Message
from ...wire.amqp.spec import (
    ExchangeDeclare,
    ExchangeDelete,
    QueueDeclare,
    QueueDeclareOk,
    QueueDelete,
    QueuePurge,
)
from ..waiting.deadline import Deadline
from ..watching.messages import QueuedMessage
from .skips import skip


@dataclass(slots=True, eq=False)
class FetchedEntry:
    """A place in a queue, as somebody sees it who fetches the message."""

    redelivered: bool

    @property
    def expires(self) -> NoReturn:
        """Skips the test: a real broker does not tell."""
        __tracebackhide__ = True
        skip("QueuedMessage.expires")


PATIENCE = 10.0
"""Seconds that the broker has to let go of a queue whose connection was cut."""
PAUSE = 0.01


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

    # -- queues and exchanges

    def state(self, queue: str) -> QueueDeclareOk:
        """How many messages are ready, and how many consumers there are.

        Raises NotFound, and ResourceLocked for a queue that another connection has to itself.
        """
        with self._asking() as channel:
            declared: QueueDeclareOk = channel.call(QueueDeclare(queue, passive=True))
            return declared

    def states(self, queues: Iterable[str]) -> dict[str, QueueDeclareOk]:
        """The same of several queues, without those that are gone or exclusive."""
        found = {}
        for name in list(queues):
            with suppress(ChannelException):
                found[name] = self.state(name)
        return found

    def has_queue(self, name: str) -> bool:
        """Whether there is such a queue."""
        try:
            with suppress(ResourceLocked):
                self.state(name)
        except NotFound:
            return False
        return True

    def has_exchange(self, name: str) -> bool:
        """Whether there is such an exchange."""
        with self._asking() as channel:
            try:
                channel.call(ExchangeDeclare(name, passive=True))
            except NotFound:
                return False
            return True

    def look(self, queue: str) -> list[QueuedMessage]:
        """What is ready, in order. It is fetched and given back, which makes it redelivered.

        Raises as `state`, and what else the broker has against `basic.get`.
        """
        with self._asking() as channel:
            there = channel.call(QueueDeclare(queue, passive=True)).message_count
            found: list[QueuedMessage] = []
            last = 0
            try:
                while len(found) < there and (fetched := channel.get(queue)) is not None:
                    delivery = fetched.delivery
                    last = delivery.tag
                    found.append(_queued(delivery))
            finally:
                if last and not channel.closed:
                    channel.nack(last, multiple=True, requeue=True)
                    channel.call(QueueDeclare(queue, passive=True))  # now they are back
            return found

    def purge(self, queue: str) -> None:
        """Remove what is ready. Raises as `state`."""
        with self._asking() as channel:
            channel.call(QueuePurge(queue))

    def delete_queue(self, name: str) -> None:
        """Delete a queue, if it is there.

        One whose only connection was cut goes by itself, and is waited for. Raises ResourceLocked
        when that takes too long.
        """
        deadline = Deadline(PATIENCE)
        while True:
            try:
                with self._asking() as channel, suppress(NotFound):
                    channel.call(QueueDelete(name))
            except ResourceLocked:
                if not deadline.left:
                    raise
                time.sleep(PAUSE)
            else:
                return

    def delete_exchange(self, name: str) -> None:
        """Delete an exchange, if it is there."""
        with self._asking() as channel, suppress(NotFound):
            channel.call(ExchangeDelete(name))

    def close(self) -> None:
        """Close the connection."""
        with self._lock, suppress(MiniBrokerClientError, OSError):
            self._connection.close()


def _queued(delivery: Any) -> QueuedMessage:
    message = delivery.message
    copy = Message(message.exchange, message.routing_key, message.properties, bytes(message.body))
    return QueuedMessage(copy, FetchedEntry(delivery.redelivered))
