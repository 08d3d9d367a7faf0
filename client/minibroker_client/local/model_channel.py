"""Transport channels that call a broker model in this process."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from math import inf
from time import sleep
from typing import TYPE_CHECKING, Any, Self

from minibroker.common.interrupts import interruptible
from minibroker.common.real_time import monotonic
from minibroker.errors import (
    AMQPError,
    BrokerElsewhere,
    MiniBrokerError,
    PublisherBlocked,
    PublisherRefused,
)
from minibroker.model import method_table as methods
from minibroker.model.channel import Channel
from minibroker.model.events import Confirmed
from minibroker.model.queues import Entry
from minibroker.wire.amqp.spec import ConfirmSelect, MethodRecord
from minibroker.wire.properties import Properties

from .. import exceptions
from ..transport.base import (
    Arguments,
    Fetched,
    Listener,
    RefusalCallback,
    TransportChannel,
    name_of,
)
from ..transport.property_records import local_record, to_field_table
from ..transport.publishes import PublishTracker
from .redis_errors import connection_forced

if TYPE_CHECKING:
    from .model_connection import ModelConnection

STORAGE_RETRY_DELAY = 0.05
"""Seconds between the attempts of a call that waits for the data directory."""


class MemoryChannel:
    """A `TransportChannel` that wraps a channel of an in-process broker."""

    socket_channel = None
    is_persistent = False
    """Whether this is a `PersistentChannel`."""

    def __init__(self, connection: ModelConnection, inner: Channel, listener: Listener) -> None:
        self.connection = connection
        self.inner = inner
        self.listener = listener
        self._publish = inner.publish
        self._ack = inner.ack
        self.publish_tracker = PublishTracker()
        self.tag_offset = 0
        """The highest delivery tag that belongs to a lost connection."""

    @property
    def local_channel(self) -> Self | None:
        """The channel itself, as a `LocalChannel`."""
        return self

    def call(self, method: MethodRecord) -> Any:
        """Execute an AMQP method on the model and return its reply; see `TransportChannel.call`."""
        if isinstance(method, ConfirmSelect):
            self.connection.confirming = True
        try:
            return methods.call(self.inner, method)
        except methods.NotWritten as error:
            reply = error.reply
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, name_of(method), self.inner) from error
        return self._once_written(reply)

    def _once_written(self, reply: MethodRecord | None) -> Any:
        """Return a reply after the failed write of its method has been repeated."""
        return reply

    def call_model[**P, T](
        self, method: str, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a model function and convert its errors. Not for the per-message fast path.

        `method` is the AMQP method named in errors.
        """
        try:
            return function(*args, **kwargs)
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, method, self.inner) from error

    @property
    def channel_id(self) -> int:
        """The channel number, starting at 1."""
        return self.inner.number

    @property
    def directory_id(self) -> str:
        """The ID of the broker's data directory, or an empty string."""
        return self.inner.vhost.broker.directory_id

    @property
    def closed(self) -> bool:
        """Whether the channel was closed, by the client or by an error."""
        return self.inner.closed

    @property
    def lost(self) -> bool:
        """Whether the channel was still open when its connection ended."""
        return self.connection.lost(self.inner)

    @property
    def unconfirmed(self) -> int:
        """The number of publishes whose confirm has not been read yet."""
        return len(self.publish_tracker.outstanding)

    @property
    def highest_tag(self) -> int:
        """The highest delivery tag issued so far."""
        return self.inner._last_tag

    def continue_delivery_tags(self, lost: TransportChannel) -> None:
        """Make the broker's channel continue from the lost channel's highest delivery tag."""
        self.tag_offset = self.inner._last_tag = lost.highest_tag

    def properties(self, values: Mapping[str, Any]) -> Properties:
        """Build the broker's properties record.

        Raises `TypeError` or `ValueError` for a value that AMQP cannot encode.
        """
        return local_record(values)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message, and return its sequence number in confirm mode, otherwise 0."""
        inner = self.inner
        try:
            if not inner._confirm_mode:
                return self._publish(exchange, routing_key, body, properties, mandatory, timeout)
            try:  # `on_confirm` needs the lock. Not `with`: see `yield_and_acquire`.
                if not inner.lock.acquire(False):
                    inner.vhost.broker.wait_for_lock(inner.lock)
                returns = inner._returned
                number = self._publish(exchange, routing_key, body, properties, mandatory, timeout)
                self.publish_tracker.published(number)
                if inner._returned == returns:  # a return must be dispatched before its confirm
                    self._take_immediate_confirm(number)
            finally:
                try:  # noqa: SIM105 -- `suppress` is too slow here
                    inner.lock.release()
                except RuntimeError:  # interrupted while it waited for the lock
                    pass
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, "basic.publish", inner) from error
        return number

    def raise_refusals(self, on_refused: RefusalCallback | None) -> None:
        """Call a function during each publish that fails. See `LocalChannel`."""
        self.inner._on_refused = on_refused

    def read_confirms(self) -> None:
        """Handle the confirms and returns that the broker has queued."""
        if not self.closed:
            self.connection.reader.handle_events()

    def confirm_earlier(self, timeout: float | None) -> bool:
        """Return `True`, because a broker without a data directory has nothing to wait for."""
        return True

    def _take_immediate_confirm(self, number: int) -> None:
        """Take the last publish's confirm if the broker sent it immediately. Needs the lock."""
        delivery_queue = self.inner.connection.delivery_queue
        try:
            last = delivery_queue[-1] if delivery_queue else None
            if type(last) is not Confirmed or last.tag != number or last.channel is not self.inner:
                return
            delivery_queue.pop()
        except IndexError:  # a draining thread has taken it
            return
        self.publish_tracker.record_confirm(number, False, last.ok)

    def on_confirm(self, event: Confirmed) -> None:
        """Record a confirm. Any thread may call this."""
        if event.multiple or event.tag > self.publish_tracker.last:
            with self.inner.lock:  # a publisher holds it until it has recorded its number
                self.publish_tracker.record_confirm(event.tag, event.multiple, event.ok)
        else:
            self.publish_tracker.record_confirm(event.tag, False, event.ok)

    def confirmed(self, number: int, timeout: float | None = None) -> bool:
        """Wait for the confirm of a publish, and return `True` for an ack."""
        confirms = self.publish_tracker
        if timeout is None and number in confirms.outstanding:
            self.connection.reader.commit_and_confirm()
        if number in confirms.outstanding:
            self._wait_for(lambda: number not in confirms.outstanding, timeout)
        return confirms.take(number)

    def _wait_for(self, answered: Callable[[], bool], timeout: float | None) -> None:
        """Wait until `answered()` is true. Raises if the channel closes first."""
        if not self.connection.reader.wait_for(answered, self.inner, timeout):
            self.call_model("basic.publish", self.inner._ensure_open)

    def answer(self, number: int) -> bool | None:
        """Return `True` for an acked publish, `False` for a nacked one, or `None` if unknown."""
        return self.publish_tracker.answer(number)

    def wait_for_answer(self, number: int, timeout: float | None = None) -> None:
        """Wait for the confirm of a publish, and leave its result for `answer`."""
        outstanding = self.publish_tracker.outstanding
        if number in outstanding:
            self._wait_for(lambda: number not in outstanding, timeout)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until at most `outstanding` publishes are unconfirmed."""
        confirms = self.publish_tracker
        if len(confirms) > outstanding:
            self._wait_for(lambda: len(confirms) <= outstanding, timeout)

    def wait_for_confirms(self, outstanding: int = 0, timeout: float | None = None) -> list[int]:
        """Wait until at most `outstanding` publishes are unconfirmed; return the nacked numbers."""
        self.wait_for_answers(outstanding, timeout)
        return self.publish_tracker.take_nacked()

    def consume(
        self,
        queue: str,
        callback: Callable[[Entry], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> str:
        """Start a consumer and return its tag."""
        return self.call_model(
            "basic.consume",
            self.inner.consume,
            queue,
            tag=tag,
            no_ack=no_ack,
            exclusive=exclusive,
            arguments=to_field_table(arguments) if arguments else None,
            callback=callback,
        )

    def cancel(self, tag: str) -> list[Entry]:
        """Cancel a consumer, and return the deliveries that its callback has not received."""
        return self.call_model("basic.cancel", self._cancel, tag)

    def _cancel(self, tag: str) -> list[Entry]:
        inner = self.inner
        with inner.lock:  # no delivery may arrive between the two steps
            if not inner.closed:
                inner.cancel(tag)
            return inner.connection._take_pending(inner, tag)

    def requeue_unseen(self, tags: Sequence[int]) -> None:
        """Requeue the given deliveries immediately, even in transaction mode."""
        base = self.tag_offset
        mine = [tag for tag in tags if tag > base]
        self.call_model("basic.nack", self.inner._requeue_unseen, mine)

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """Fetch one message, or return `None` if the queue is empty."""
        try:
            return self.inner.get(queue, no_ack)  # type: ignore[return-value]  # `GetOk` has the same fields
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, "basic.get", self.inner) from error

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge one or more deliveries."""
        try:
            self._ack(tag, multiple)
        except MiniBrokerError as error:
            self._check_lease(tag)
            raise self.connection.handle_error(error, "basic.ack", self.inner) from error

    def _check_lease(self, tag: int) -> None:
        if 0 < tag <= self.tag_offset:
            raise exceptions.LeaseLost.of(tag)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject one or more deliveries."""
        self._check_lease(tag)
        self.call_model("basic.nack", self.inner.nack, tag, multiple, requeue)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject one delivery."""
        self._check_lease(tag)
        self.call_model("basic.reject", self.inner.reject, tag, requeue)

    def close(self) -> None:
        """Close the channel."""
        self.connection.remove_channel(self.inner)
        self.inner.close()


class PersistentChannel(MemoryChannel):
    """A channel of a broker with a data directory. Completed calls survive a process crash.

    The per-message methods avoid `super()`, which is slow.
    """

    is_persistent = True

    def __init__(
        self,
        connection: ModelConnection,
        inner: Channel,
        listener: Listener,
        write_out: Callable[[], str | None],
    ) -> None:
        """Create the channel. `write_out` passes pending writes to the operating system."""
        super().__init__(connection, inner, listener)
        self._write_out = write_out
        self.waits_for_storage = True
        """Whether a call waits for a failed write. The asyncio client does the waiting itself."""
        self.write_failed = False
        """Whether the last publish, settlement or declaration has not been written yet."""
        self.delay_reply: Callable[[PersistentChannel, Any], Any] = lambda _, reply: reply
        """Lets the asyncio client replace the reply to an unwritten declaration by a coroutine."""

    def storage_retries(self, settles: bool, timeout: float | None = None) -> Iterator[float]:
        """Retry a failed write until it succeeds, and yield the seconds to sleep in between.

        Raises:
            PublisherBlocked: `timeout`, or by default the broker's `blocked_timeout`, has expired.
            PublisherRefused: Waiting cannot help. This is `LeaseLost` if the call `settles`.
        """
        flow_control = self.inner.flow_control
        timeout = flow_control.timeout if timeout is None else timeout
        end = inf if timeout is None else monotonic() + timeout
        while (failure := self._write_out()) is not None:
            text = f"{failure}. The operation may still take effect later"
            if self.inner.closed or (flow_control.blocked and not flow_control.should_wait):
                raise (exceptions.LeaseLost if settles else exceptions.PublisherRefused)(text)
            if monotonic() >= end:
                raise exceptions.PublisherBlocked(text)
            yield STORAGE_RETRY_DELAY
        self.write_failed = False

    @interruptible
    def _on_write_failure(self, settles: bool, timeout: float | None = None) -> None:
        self.write_failed = True
        for delay in self.storage_retries(settles, timeout) if self.waits_for_storage else ():
            sleep(delay)

    def _once_written(self, reply: MethodRecord | None) -> Any:
        self._on_write_failure(False)
        return self.delay_reply(self, reply)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Properties,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message and write it out. In confirm mode, the confirm guarantees that."""
        if self.inner._confirm_mode:
            return MemoryChannel.publish(
                self, exchange, routing_key, body, properties, mandatory, timeout
            )
        try:
            number = self._publish(exchange, routing_key, body, properties, mandatory, timeout)
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, "basic.publish", self.inner) from error
        if not number and self._write_out():
            self._on_write_failure(False, timeout)
        return number

    def confirm_earlier(self, timeout: float | None) -> bool:
        """Wait until the publishes outside confirm mode are on disk. See `LocalChannel`."""
        self.call_model("basic.publish", self._request_confirm)
        return self.confirmed(0, timeout)

    def _request_confirm(self) -> None:
        self.connection.confirming = True
        with self.inner.lock:
            self.inner._confirm_when_written(0)
            self.publish_tracker.published(0)

    def consume(
        self,
        queue: str,
        callback: Callable[[Entry], None],
        *,
        tag: str = "",
        no_ack: bool = False,
        exclusive: bool = False,
        arguments: Arguments = None,
    ) -> str:
        """Start a consumer. With `no_ack`, a message's removal is written before the callback."""
        write_out = self._write_out

        def write_out_first(entry: Entry) -> None:
            write_out()
            callback(entry)

        receive = write_out_first if no_ack else callback
        return super().consume(
            queue, receive, tag=tag, no_ack=no_ack, exclusive=exclusive, arguments=arguments
        )

    def get(self, queue: str, no_ack: bool = False) -> Fetched | None:
        """Fetch one message. With `no_ack`, write its removal to the operating system."""
        try:
            fetched = self.inner.get(queue, no_ack)
        except MiniBrokerError as error:
            raise self.connection.handle_error(error, "basic.get", self.inner) from error
        if no_ack:
            self._write_out()
        return fetched  # type: ignore[return-value]  # `GetOk` has the same fields

    def ack(self, tag: int, multiple: bool = False) -> None:
        """Acknowledge deliveries, and write the change to the operating system."""
        try:
            self._ack(tag, multiple)
        except MiniBrokerError as error:
            self._check_lease(tag)
            raise self.connection.handle_error(error, "basic.ack", self.inner) from error
        if self._write_out():
            self._on_write_failure(True)

    def nack(self, tag: int, multiple: bool = False, requeue: bool = True) -> None:
        """Reject deliveries, and write the change to the operating system."""
        super().nack(tag, multiple, requeue)
        if self._write_out():
            self._on_write_failure(True)

    def reject(self, tag: int, requeue: bool = True) -> None:
        """Reject one delivery, and write the change to the operating system."""
        super().reject(tag, requeue)
        if self._write_out():
            self._on_write_failure(True)


def to_client_error(error: MiniBrokerError, method: str) -> Exception:
    """Convert a broker error to the corresponding client exception."""
    if isinstance(error, PublisherRefused):
        return exceptions.PublisherRefused(str(error))
    if isinstance(error, PublisherBlocked):
        return exceptions.PublisherBlocked(str(error))
    if isinstance(error, BrokerElsewhere):  # not a broker reply, and too long for a reply text
        return exceptions.ConnectionException(str(error), method)
    assert isinstance(error, AMQPError), error
    if error.reply_code == exceptions.ConnectionForced.reply_code:
        return connection_forced(error.reply_text, method, error)
    return exceptions.error_for_code(error.reply_code, error.reply_text, method)
