"""Blocking connections to a broker on this machine, on which a client's coroutines never suspend.

Each wait ends at `current_deadline`. In process, the caller also writes and syncs the log, as it
would with SQLite, unless another thread is already doing so.
"""

from __future__ import annotations

import time
from abc import abstractmethod
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any, cast

from minibroker.common.green import patches_threads
from minibroker.common.interrupts import interruptible, uninterruptible
from minibroker.errors import PublisherBlocked, PublisherRefused
from minibroker.wire.amqp import spec

from ....local.facts import CLAIM_INTERVAL, LocalFacts
from ....settings.parameters import Parameters
from ....transport import get_transport, steps
from ....transport.base import Address, ClientChannel, ClientConnection, Listener, Returned
from ....transport.deadlines import current_deadline, time_until
from ....transport.facts import BrokerFacts
from ...dialects import dialect_for
from ...dialects.channels import Channels
from ...messages.publishing import Headers, TrackedMessage, publish_batch

if TYPE_CHECKING:
    from minibroker.storage.commit.committer import Committer

    from ....local.model_channel import PersistentChannel
    from ....local.model_connection import MemoryConnection
    from ....network.shared_directory import JobConnection

FROM_THE_BROKER = (
    "cannot call a client while its in-process broker is in the middle of a change. Do not call "
    "it from `__del__`. In a logging handler, filter out the records of the loggers `minibroker` "
    "and `minibroker_client`"
)


def time_left() -> float:
    """Return the seconds until the caller's deadline."""
    return time_until(current_deadline.get()) or 0.0


class CallerSession(Channels, BrokerFacts):
    """A blocking connection with its channels. Thread-safe."""

    def __init__(
        self, connection: ClientConnection, url: Parameters, accept: set[str] | None
    ) -> None:
        self.pool, self.urls, self.accept = self, [url], accept
        self.dialect = dialect_for(self, self, self.urls)
        self._connection = connection
        self._idle: list[ClientChannel] = []

    @abstractmethod
    def run[T](self, attempt: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run an attempt to its end."""

    @abstractmethod
    def close(self, is_in_use: bool) -> None:
        """Disconnect, and end the waits of other threads."""

    def _borrow(self) -> ClientChannel:
        try:
            while (channel := self._idle.pop()).closed:
                pass
        except IndexError:
            return self._open_channel()
        return channel

    def _open_channel(self) -> ClientChannel:
        def on_returned(returned: Returned) -> None:
            channel.publish_tracker.record_return(returned)

        channel = self._connection.channel(Listener(on_returned))
        channel.call(spec.ConfirmSelect())
        return channel

    async def call(self, method: spec.MethodRecord) -> Any:
        """Execute a method, and return its reply."""
        channel = self._borrow()
        try:
            return channel.call(method)
        finally:
            self._idle.append(channel)

    @interruptible
    async def run_in_process(self, function: Callable[[bool], Any]) -> Any:
        """Call a function in this thread, where it may block."""
        return function(True)

    async def send_batch(
        self,
        routing_key: str,
        messages: Sequence[TrackedMessage],
        exchange: str = "",
        headers: Headers = None,
        mandatory: bool = True,
    ) -> None:
        """Publish the unconfirmed messages in order, with additional headers."""
        channel = self._borrow()
        try:
            await publish_batch(
                self, channel, (exchange, routing_key, mandatory), messages, headers
            )
        finally:
            self._idle.append(channel)

    async def ready(self, _confirming: bool, /) -> None:
        """Return at once. A blocked publish raises, which leads to `wait_for_disk`."""

    @abstractmethod
    async def wait_for_disk(self) -> None:
        """Wait while the broker blocks publishers. Raises `TimeoutError` at the deadline."""

    async def confirmed(self, channel: ClientChannel, number: int) -> bool:
        """Wait for the confirm of a publish, and return `True` for an ack."""
        acked = channel.publish_tracker.answer(number)
        return channel.confirmed(number, time_left()) if acked is None else acked


class InProcessSession(LocalFacts, CallerSession):
    """A connection to an in-process broker."""

    def __init__(self, inner: MemoryConnection, url: Parameters, accept: set[str] | None) -> None:
        self._inner, self._model = inner, inner.inner.vhost.broker
        journal = self._model.journal
        self._committer = None if journal is None else cast("Committer", journal.committer)
        self._is_green = patches_threads()
        super().__init__(inner, url, accept)

    @uninterruptible
    def run[T](self, attempt: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run an attempt, unless another thread's stalled write holds the lock until the deadline.

        Signal handlers run only while it waits, so they cannot leak a lock.
        """
        if self.is_locked_by_caller:
            raise RuntimeError(FROM_THE_BROKER)
        if self._is_green:
            time.sleep(0)  # a series of calls would never let other greenlets run
        if not self._model.lock.acquire(timeout=time_left()):
            raise TimeoutError
        self._model.lock.release()
        try:
            return steps.run(attempt())
        finally:
            if self._committer is not None:
                self._committer.end_own_commit()

    def close(self, is_in_use: bool) -> None:
        """Disconnect, and end the waits of other threads."""
        self._inner.close()

    def _open_channel(self) -> ClientChannel:
        channel = super()._open_channel()
        if self._inner._write_out is not None:
            stored = cast("PersistentChannel", channel)
            stored.waits_for_storage, stored.delay_reply = False, _once_written
        return channel

    async def ready(self, _confirming: bool, /) -> None:
        """Let the commit thread sleep through the publishes, because this thread commits them."""
        if self._committer is not None:
            self._committer.begin_own_commit()

    async def wait_for_disk(self) -> None:
        """Wait while the broker blocks publishers. Raises `TimeoutError` at the deadline."""
        if not (left := time_left()):
            raise TimeoutError
        if self._committer is not None:
            self._committer.end_own_commit()
        with self._model.lock, suppress(PublisherBlocked, PublisherRefused):  # publishing tells
            self._model.flow_control.wait(min(left, CLAIM_INTERVAL), lambda: self.closed)

    async def confirmed(self, channel: ClientChannel, number: int) -> bool:
        """Commit in this thread, or wait for the running commit."""
        if number in channel.publish_tracker.outstanding:
            self._inner.reader.commit_and_confirm()
        return await super().confirmed(channel, number)


@interruptible
def _once_written(channel: PersistentChannel, reply: object) -> object:
    for delay in channel.storage_retries(False, inf):
        if not (left := time_left()):
            raise TimeoutError
        time.sleep(min(delay, left))
    return reply


class SharedSession(CallerSession):
    """A connection to the broker process of a shared data directory."""

    _connection: JobConnection

    @property
    def closed(self) -> bool:
        """Whether either side has closed the connection, even while it was idle."""
        try:
            return self._connection.has_ended()
        except BaseException:  # signal handlers are not delayed here
            self._connection.release_leaked_locks()
            raise

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking publishers, or `None` if it is not."""
        return self._connection.protocol.blocked

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """The properties that the broker sent during the handshake."""
        return self._connection.server_properties

    def run[T](self, attempt: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run an attempt to its end."""
        try:
            return steps.run(attempt())
        except BaseException:
            self._connection.release_leaked_locks()
            raise

    def close(self, is_in_use: bool) -> None:
        """Disconnect. Do not wait for a broker that keeps others waiting."""
        self._connection.close(0 if is_in_use or self.blocked else None)

    async def wait_for_disk(self) -> None:
        """Wait while the broker blocks publishers. Raises `TimeoutError` at the deadline."""
        self._connection.protocol.wait_until_unblocked(time_left())


def open_session(url: Parameters, address: Address, accept: set[str] | None) -> CallerSession:
    """Connect to an in-process broker, or to a shared directory's, which is started if needed."""
    if not url.is_shared_directory:
        connection = get_transport(url.transport).connect(address)
        return InProcessSession(cast("MemoryConnection", connection), url, accept)
    from ....network.shared_directory import transport  # noqa: PLC0415 -- like every transport

    return SharedSession(transport.connect(address, for_jobs=True), url, accept)
