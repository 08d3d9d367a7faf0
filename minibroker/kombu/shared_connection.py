"""A py-amqp connection to the broker of a shared data directory.

The broker process can be killed independently of its clients, so a publish, ack or reject must not
return while it is still in a socket buffer. The broker writes its pending changes to the kernel
before it sends anything, so any later reply is sufficient: a publisher confirm, or else the reply
to a `channel.flow`.

py-amqp's own waits are unsuitable for that. They run consumer callbacks, so a callback that acks
would recurse once per prefetched message. They also assume a single reader, but Celery's gevent and
eventlet pools ack while another greenlet is in `drain_events`. This connection therefore separates
reading from dispatching: one thread at a time reads methods into an inbox, and only `drain_events`
dispatches them. Deliveries that arrive while an operation waits for its reply are deferred.
"""

from __future__ import annotations

import socket
import threading
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from ..common import forks
from ..wire.amqp.constants import BLOCKED_DETAIL, NO_DEFAULT_CONSUMER_TIMEOUT
from .conversions import already_closed, amqp, exceptions, pyamqp
from .kombu_connection import WakeupPipe
from .shared_socket import SocketTransport
from .shared_timeouts import (
    BLOCKED_TIMEOUT,
    CHECK_INTERVAL,
    CLOSE_TIMEOUT,
    SIMPLE_GET,
    BrokerState,
    BrokerUnavailable,
    Wait,
    is_called_by,
)

spec: Any = amqp.spec
CLOSE_ERRORS = {
    spec.Channel.Close: exceptions.ChannelError,
    spec.Connection.Close: exceptions.ConnectionError,
}
"""The default error class for each method with which the broker closes something."""
CLOSE_REPLIES = spec.Basic.CancelOk, spec.Channel.CloseOk
CONFIRMS = [spec.Basic.Ack, spec.Basic.Nack]
IDLE_INTERVAL = 3600.0
"""Seconds that one read blocks in a `drain_events` without a timeout."""


class SharedChannel(pyamqp.Channel):  # type: ignore[misc]  # Kombu has no type hints
    """A channel whose publishes, acks and rejects return once the broker has stored them."""

    def __init__(self, connection: SharedConnection, *args: Any, **kwargs: Any) -> None:
        super().__init__(connection, *args, **kwargs)
        self.basic_publish = self._publish_and_wait

    def _publish_and_wait(self, *args: Any, **options: Any) -> None:
        connection = self._open_connection()
        # py-amqp would apply `timeout` to each `send`. `Wait` applies it to the whole message.
        untimed = {**options, "timeout": None}
        timeout = options.get("confirm_timeout") or options.get("timeout")
        with connection.deferring_deliveries():
            if not connection.confirm_publish:
                self._basic_publish(*args, **untimed)
                connection.round_trip(self, options.get("timeout"))
                return
            if not self._confirm_selected:
                self._confirm_selected: bool = True
                self.confirm_select()
            if connection.late_replies:
                connection.wait_for_late_confirm(self, timeout)
            self._basic_publish(*args, **untimed)
            try:
                super().wait(CONFIRMS, _raise_if_nacked, connection.new_wait(timeout))
            except (TimeoutError, BrokerUnavailable) as error:
                connection.expect_late_reply(self, spec.Basic.Ack, error)
                raise

    def wait(
        self,
        method: Any,
        callback: Any = None,
        timeout: float | None = None,
        returns_tuple: bool = False,
    ) -> Any:
        """Wait for the reply to a method, without running consumer callbacks."""
        connection = self._open_connection()
        limit = connection.close_timeout() if method in CLOSE_REPLIES else timeout
        with connection.deferring_deliveries():
            try:
                return super().wait(method, callback, connection.new_wait(limit), returns_tuple)
            except (TimeoutError, BrokerUnavailable) as error:
                if timeout is None:  # a caller with its own timeout may wait again
                    connection.expect_late_reply(self, method, error)
                raise

    def basic_consume(
        self, queue: str = "", consumer_tag: str = "", *args: Any, **options: Any
    ) -> Any:
        """Start a consumer and return its tag."""
        try:
            return super().basic_consume(queue, consumer_tag, *args, **options)
        except TimeoutError:
            if not is_called_by(SIMPLE_GET):
                raise
        # `get` now drains events until its timeout, so it receives any error or message.
        self.callbacks[consumer_tag] = options["callback"]
        if options.get("no_ack"):
            self.no_ack_consumers.add(consumer_tag)
        if options.get("on_cancel"):
            self.cancel_callbacks[consumer_tag] = options["on_cancel"]
        return consumer_tag

    def close(self, *args: Any, **kwargs: Any) -> None:
        """Close the channel. A stalled broker completes the close later."""
        connection: SharedConnection | None = self.connection
        try:
            super().close(*args, **kwargs)
        except TimeoutError:
            self.connection: Any = connection
            self.is_open, self.is_closing = False, True

    def basic_cancel(self, consumer_tag: str, nowait: bool = False) -> None:
        """Cancel a consumer. As in py-amqp, prefetched messages are passed to callbacks first."""
        connection = self.connection
        with suppress(TimeoutError):  # a stalled broker cancels the consumer later
            super().basic_cancel(consumer_tag, nowait)
        while connection is not None and connection.deferred and not connection.waits:
            connection.drain_events()

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        """Acknowledge a delivery, and wait until the broker has stored the ack."""
        connection = self._open_connection()
        connection.settle(self, partial(super().basic_ack, delivery_tag, multiple))

    def basic_reject(self, delivery_tag: int, requeue: bool) -> None:
        """Reject a delivery, and wait until the broker has stored the outcome."""
        connection = self._open_connection()
        connection.settle(self, partial(super().basic_reject, delivery_tag, requeue))

    def _open_connection(self) -> SharedConnection:
        connection: SharedConnection | None = self.connection
        if connection is None:
            raise already_closed("connection")
        return connection

    def _on_basic_deliver(self, consumer_tag: str, *args: Any) -> None:
        self._deliver_or_defer(
            consumer_tag, partial(super()._on_basic_deliver, consumer_tag, *args)
        )

    def _on_basic_cancel(self, consumer_tag: str) -> None:
        self._deliver_or_defer(consumer_tag, partial(super()._on_basic_cancel, consumer_tag))

    def _on_basic_cancel_ok(self, consumer_tag: str) -> None:
        self._deliver_or_defer(consumer_tag, partial(super()._on_basic_cancel_ok, consumer_tag))

    def _deliver_or_defer(self, consumer_tag: str, deliver: Callable[[], None]) -> None:
        if self.connection.waits:
            self.connection.deferred.append((self, consumer_tag, deliver))
        else:
            deliver()

    def _on_close(self, *args: Any) -> None:
        """Drop the deferred deliveries that the broker has requeued, whose tags are stale."""
        self.connection.deferred = deque(
            (channel, tag, deliver)
            for channel, tag, deliver in self.connection.deferred
            if channel is not self or tag in self.no_ack_consumers
        )
        super()._on_close(*args)


class SharedConnection(pyamqp.Connection):  # type: ignore[misc]  # Kombu has no type hints
    """A connection on the socket that `dial` returns. Any thread may ack and reject."""

    Channel = SharedChannel

    def __init__(
        self,
        dial: Callable[[], socket.socket],
        blocked_timeout: float | None = BLOCKED_TIMEOUT,
        **options: Any,
    ) -> None:
        super().__init__(frame_writer=self._locked_frame_writer, **options)
        given = self.client_properties.get("capabilities", {})
        self.client_properties["capabilities"] = {
            BLOCKED_DETAIL: True, NO_DEFAULT_CONSUMER_TIMEOUT: True, **given,
        }  # fmt: skip
        self._dial = dial
        self._state = BrokerState(blocked_timeout)
        self.late_replies: Counter[tuple[int, Any]] = Counter()
        """The number of outstanding replies whose wait has timed out, by channel id and method."""
        self.waits = 0
        """The number of operations that are waiting for a reply. Deliveries are deferred if any."""
        self.deferred: deque[tuple[SharedChannel, str, Callable[[], None]]] = deque()
        """The channel, consumer tag and handler of each deferred delivery or cancellation."""
        self._inbox: deque[tuple[int, Any, bytes, Any]] = deque()
        """The methods that have been read but not dispatched."""
        self._round_trips: defaultdict[int, deque[Future[None]]] = defaultdict(deque)
        self._close_errors: dict[int, Exception] = {}
        """The errors of the close methods in the inbox, by channel id. 0 is the connection."""
        self._reader: int | None = None
        """The id of the thread that is reading from the socket."""
        self._changed = threading.Condition()
        self._write_lock = threading.RLock()
        self._wakeup: WakeupPipe | None = None
        forks.on_fork(self._forked)

    def Transport(self, *_: object, **__: object) -> SocketTransport:  # noqa: N802 -- py-amqp's name
        """Create the framing layer for `connect`."""
        return SocketTransport(self._dial, self._finish_write)

    def _locked_frame_writer(self, connection: Any, transport: Any) -> Callable[..., None]:
        write = amqp.method_framing.frame_writer(connection, transport)

        def write_locked(*frame: Any) -> None:
            try:
                with self._write_lock:  # all frames are built in one buffer
                    write(*frame)
            except ConnectionError:
                self._raise_close_reason()
                raise

        return write_locked

    def _finish_write(self, rest: memoryview) -> None:
        """Send data that did not fit into the socket, within the time limit."""
        transport, wait = self._transport, Wait(self._state, None, self.write_timeout)
        try:
            while rest:
                sent = transport.send(rest)
                rest = rest[sent:]
                if not sent:
                    self._read_available()  # the broker may have blocked the connection
                    wait.next_interval()
        except TimeoutError, BrokerUnavailable:
            self._abort()  # no other frame can follow an incomplete one
            raise

    def _raise_close_reason(self) -> None:
        """Raise the error that the broker sent before it closed the socket, if any."""
        with suppress(OSError):
            self._read_available()
        if 0 in self._close_errors:
            raise self._close_errors[0]

    def _abort(self) -> None:
        """Disconnect, so that the next operation raises a connection error."""
        if self._transport is not None:
            with suppress(OSError):
                self._transport.sock.shutdown(socket.SHUT_RDWR)

    # -- Waiting for the broker

    def new_wait(self, timeout: float | None) -> Wait:
        """Start the time limit for a reply."""
        return Wait(self._state, timeout, self.read_timeout)

    def close_timeout(self) -> float:
        """Return the seconds to wait for the reply to a close or a cancel."""
        return CHECK_INTERVAL if self._state.is_stalled else CLOSE_TIMEOUT

    def expect_late_reply(self, channel: SharedChannel, method: Any, error: Exception) -> None:
        """Make sure that a reply whose wait has timed out is not mistaken for the next one."""
        if isinstance(error, BrokerUnavailable) and error.reply_code:
            return  # the broker has closed the channel, so there will be no reply
        if isinstance(method, list):  # `basic.get`, whose message would stay unacked
            self._abort()
        else:
            self.late_replies[channel.channel_id, method] += 1

    def wait_for_late_confirm(self, channel: SharedChannel, timeout: float | None) -> None:
        """Wait for the confirm of a publish that timed out, which could be merged with the next."""
        wait = self.new_wait(timeout)
        while (channel.channel_id, spec.Basic.Ack) in self.late_replies:
            self.drain_events(wait)

    @contextmanager
    def deferring_deliveries(self) -> Iterator[None]:
        """Keep the deliveries that arrive during a `with` block for a later `drain_events`."""
        self.waits += 1
        try:
            yield
        finally:
            self.waits -= 1
            self.update_wakeup()

    def settle(self, channel: SharedChannel, send: Callable[[], object]) -> None:
        """Send an ack or a reject, and wait until the broker has stored it."""
        try:
            send()
            self.round_trip(channel)
        except OSError, exceptions.ConnectionError:
            # Celery only logs this error. If the connection appeared closed, Kombu would replace it
            # silently in `drain_events`, and the consumers would never be restarted.
            if channel.callbacks and self._transport is not None:
                self._transport.connected = True
            raise
        finally:
            self.update_wakeup()

    def round_trip(self, channel: SharedChannel, timeout: float | None = None) -> None:
        """Wait until the broker has handled everything sent on a channel. Runs no callbacks."""
        reply: Future[None] = Future()
        with self._write_lock:  # the replies arrive in the order of the requests
            with self._changed:
                error = self._close_errors.get(channel.channel_id) or self._close_errors.get(0)
                if error is not None:
                    raise error
                self._round_trips[channel.channel_id].append(reply)
            channel.send_method(spec.Channel.Flow, "b", (True,))
        self._read_until(reply.done, self.new_wait(timeout))
        reply.result()

    # -- Reading

    def _read_until(self, done: Callable[[], object], timeout: Wait | float | None) -> None:
        """Read methods until `done`. A `timeout` in seconds applies to each read."""
        while not done():
            if isinstance(timeout, Wait):
                self._read(done, timeout.next_interval())
            elif timeout is None:
                self._read(done, IDLE_INTERVAL)
            elif not self._read(done, timeout):
                raise TimeoutError("timed out")

    def _read_available(self) -> None:
        while self._read(lambda: False, 0):
            pass

    def _read(self, done: Callable[[], object], timeout: float) -> bool:
        """Read from the socket, or wait while another thread does. Returns `False` on a timeout."""
        thread = threading.get_ident()
        with self._changed:
            # A signal handler or a finalizer may interrupt this thread's own read.
            if not self._changed.wait_for(
                lambda: done() or self._reader in {None, thread}, timeout
            ):
                return False
            if done():
                return True
            previous, self._reader = self._reader, thread
        try:
            transport: SocketTransport | None = self._transport
            if transport is None:
                raise already_closed("connection")
            return transport.read_frames(timeout, self.on_inbound_frame)
        finally:
            with self._changed:
                self._reader = previous
                self._changed.notify_all()

    def on_inbound_method(self, channel_id: int, method: Any, payload: bytes, content: Any) -> None:
        """Complete a round trip, or add a method to the inbox. Called by the reading thread."""
        self._state.is_stalled = False
        with self._changed:
            if method == spec.Channel.FlowOk and self._round_trips[channel_id]:
                self._round_trips[channel_id].popleft().set_result(None)
                return
            self._inbox.append((channel_id, method, payload, content))
            if method in CLOSE_ERRORS:
                self._fail_round_trips(channel_id, _close_error(method, payload))
            elif method == spec.Connection.Blocked:
                (self._state.blocked_reason,), _ = amqp.serialization.loads("s", payload, 4)
            elif method == spec.Connection.Unblocked:
                self._state.blocked_reason = None

    def _fail_round_trips(self, channel_id: int, error: Exception) -> None:
        self._close_errors[channel_id] = error
        for each in [channel_id] if channel_id else list(self._round_trips):
            for reply in self._round_trips.pop(each, ()):
                reply.set_exception(error)

    # -- Dispatching

    def drain_events(self, timeout: Wait | float | None = None) -> None:
        """Dispatch the next method. Raises `TimeoutError` if none arrives in `timeout` seconds."""
        try:
            if self.deferred and not self.waits:
                channel, _, deliver = self.deferred.popleft()
                if channel.is_open and not channel.is_closing:
                    deliver()
                return
            self._read_until(lambda: self._inbox, self.read_timeout if timeout is None else timeout)
            channel_id, method, payload, content = self._inbox.popleft()
            if method in CLOSE_ERRORS:
                self._dispatch_close(channel_id, method, payload)
            elif not (self.late_replies and self._dispatch_if_late(channel_id, method, payload)):
                super().on_inbound_method(channel_id, method, payload, content)
        finally:
            self.update_wakeup()

    def _dispatch_close(self, channel_id: int, method: Any, payload: bytes) -> None:
        if channel_id:
            del self._close_errors[channel_id]
        for key in [each for each in self.late_replies if each[0] == channel_id]:
            del self.late_replies[key]
        try:
            super().on_inbound_method(channel_id, method, payload, None)
        except OSError, exceptions.ResourceError:  # a failed reply must not hide the reason
            raise _close_error(method, payload) from None

    def _dispatch_if_late(self, channel_id: int, method: Any, payload: bytes) -> bool:
        """Dispatch a late reply without ending the current wait. Returns whether it was one."""
        key = channel_id, spec.Basic.Ack if method == spec.Basic.Nack else method
        if key not in self.late_replies:
            return False
        self.late_replies -= Counter([key])
        channel = self.channels[channel_id]
        pending, channel._pending = channel._pending, {}
        try:
            channel.dispatch_method(method, payload, None)
        finally:
            channel._pending = pending
        return True

    def wakeup_fileno(self) -> int:
        """Return a descriptor that is readable while methods are waiting to be dispatched.

        An event loop must watch it as well as the socket, from which those methods are gone.
        """
        if self._wakeup is None:
            self._wakeup = WakeupPipe()
        self.update_wakeup()
        return self._wakeup.fileno()

    def update_wakeup(self) -> None:
        """Make the descriptor from `wakeup_fileno` reflect whether methods are waiting."""
        with self._changed:
            if self._wakeup is None:
                return
            if self._inbox or self.deferred:
                self._wakeup.write()
            else:
                self._wakeup.clear()

    # -- Closing

    def close(self, *args: Any, **kwargs: Any) -> None:
        """Close the connection, without running callbacks that could no longer ack."""
        with self.deferring_deliveries(), suppress(TimeoutError):  # py-amqp closes the socket
            super().close(*args, **kwargs)

    def wait(self, method: Any, **options: Any) -> Any:
        """Wait for `connection.close-ok`, the only reply that py-amqp awaits on channel 0."""
        return super().wait(method, **{"timeout": self.new_wait(self.close_timeout()), **options})

    def collect(self) -> None:
        """Release the socket and the channels without notifying the broker."""
        super().collect()
        with self._changed:
            wakeup, self._wakeup = self._wakeup, None
            self._inbox.clear()
            self.deferred.clear()
        if wakeup is not None:
            wakeup.close()

    def _forked(self, parent: int) -> None:
        """Close a forked child's copy of the socket. Kombu then opens a new connection on demand.

        A copy that stayed open would hide the parent's death from the broker, which would not
        requeue the parent's messages.
        """
        self._changed = threading.Condition()
        self._write_lock = threading.RLock()
        transport = self._transport
        if transport is not None and transport.sock is not None:
            transport.sock.close()
            transport.sock = None  # py-amqp would call `shutdown`, which disconnects the parent too
        self.collect()


def _raise_if_nacked(method: Any, *_: object) -> None:
    if method == spec.Basic.Nack:
        raise exceptions.MessageNacked("the broker rejected the message")


def _close_error(method: Any, payload: bytes) -> Exception:
    (code, text, *cause), _ = amqp.serialization.loads("BsBB", payload, 4)
    if code == exceptions.ResourceError.code:
        return BrokerUnavailable(text, tuple(cause), reply_code=code)
    error: Exception = exceptions.error_for_code(code, text, tuple(cause), CLOSE_ERRORS[method])
    return error
