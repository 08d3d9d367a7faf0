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
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Any

from ..common import forks
from ..wire.amqp.constants import NO_DEFAULT_CONSUMER_TIMEOUT
from .conversions import already_closed, amqp, exceptions, pyamqp
from .kombu_connection import WakeupPipe

spec: Any = amqp.spec
CLOSE_ERRORS = {
    spec.Channel.Close: exceptions.ChannelError,
    spec.Connection.Close: exceptions.ConnectionError,
}
"""The default error class for each method with which the broker closes something."""


class SocketTransport(amqp.transport.TCPTransport):  # type: ignore[misc]  # py-amqp has no type hints
    """py-amqp's framing on a socket that a function opens, which may be a Unix socket."""

    def __init__(self, dial: Callable[[], socket.socket], **timeouts: float | None) -> None:
        super().__init__("localhost", **timeouts)
        self._dial = dial

    def _connect(self, host: str, port: int, timeout: float | None) -> None:
        self.sock = self._dial()

    def _set_socket_options(self, socket_settings: object) -> None:
        """Skip the TCP options, which a Unix socket rejects."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.sock!r}>"


class SharedChannel(pyamqp.Channel):  # type: ignore[misc]  # Kombu has no type hints
    """A channel whose publishes, acks and rejects return once the broker has stored them."""

    def __init__(self, connection: SharedConnection, *args: Any, **kwargs: Any) -> None:
        super().__init__(connection, *args, **kwargs)
        self.basic_publish = self._publish_and_wait

    def _publish_and_wait(self, *args: Any, **kwargs: Any) -> None:
        connection = self._open_connection()
        with connection.deferring_deliveries():
            if connection.confirm_publish:
                self.basic_publish_confirm(*args, **kwargs)
            else:
                self._basic_publish(*args, **kwargs)
                connection.round_trip(self, kwargs.get("timeout"))

    def wait(self, *args: Any, **kwargs: Any) -> Any:
        """Wait for the reply to a method, without running consumer callbacks."""
        with self._open_connection().deferring_deliveries():
            return super().wait(*args, **kwargs)

    def basic_cancel(self, consumer_tag: str, nowait: bool = False) -> None:
        """Cancel a consumer. As in py-amqp, prefetched messages are passed to callbacks first."""
        connection = self.connection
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

    def __init__(self, dial: Callable[[], socket.socket], **options: Any) -> None:
        super().__init__(frame_writer=self._locked_frame_writer, **options)
        given = self.client_properties.get("capabilities", {})
        self.client_properties["capabilities"] = {NO_DEFAULT_CONSUMER_TIMEOUT: True, **given}
        self._dial = dial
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
        forks.on_fork(self)

    def Transport(  # noqa: N802 -- py-amqp's name
        self,
        host: str,
        connect_timeout: float | None,
        ssl: object,
        read_timeout: float | None,
        write_timeout: float | None,
        **_: object,
    ) -> SocketTransport:
        """Create the framing layer for `connect`."""
        return SocketTransport(self._dial, read_timeout=read_timeout, write_timeout=write_timeout)

    def _locked_frame_writer(self, connection: Any, transport: Any) -> Callable[..., None]:
        write = amqp.method_framing.frame_writer(connection, transport)

        def write_locked(*frame: Any) -> None:
            with self._write_lock:  # all frames are built in one buffer
                write(*frame)

        return write_locked

    # -- Waiting for the broker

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
        except OSError:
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
        self._read_until(reply.done, timeout)
        reply.result()

    # -- Reading

    def _read_until(self, done: Callable[[], object], timeout: float | None) -> None:
        """Read methods, or wait while another thread does. `timeout` applies to each frame."""
        thread = threading.get_ident()
        while True:
            with self._changed:
                # A signal handler or a finalizer may interrupt this thread's own read.
                if not self._changed.wait_for(
                    lambda: done() or self._reader in {None, thread}, timeout
                ):
                    raise TimeoutError("timed out")
                if done():
                    return
                previous, self._reader = self._reader, thread
            try:
                if self._transport is None:
                    raise already_closed("connection")
                self.blocking_read(timeout)
            finally:
                with self._changed:
                    self._reader = previous
                    self._changed.notify_all()

    def on_inbound_method(self, channel_id: int, method: Any, payload: bytes, content: Any) -> None:
        """Complete a round trip, or add a method to the inbox. Called by the reading thread."""
        with self._changed:
            if method == spec.Channel.FlowOk and self._round_trips[channel_id]:
                self._round_trips[channel_id].popleft().set_result(None)
                return
            self._inbox.append((channel_id, method, payload, content))
            if method in CLOSE_ERRORS:
                self._fail_round_trips(channel_id, _close_error(method, payload))

    def _fail_round_trips(self, channel_id: int, error: Exception) -> None:
        self._close_errors[channel_id] = error
        for each in [channel_id] if channel_id else list(self._round_trips):
            for reply in self._round_trips.pop(each, ()):
                reply.set_exception(error)

    # -- Dispatching

    def drain_events(self, timeout: float | None = None) -> None:
        """Dispatch the next method. Raises `TimeoutError` if none arrives in `timeout` seconds."""
        try:
            if self.deferred and not self.waits:
                channel, _, deliver = self.deferred.popleft()
                if channel.is_open and not channel.is_closing:
                    deliver()
                return
            self._read_until(lambda: self._inbox, timeout)
            channel_id, method, payload, content = self._inbox.popleft()
            if method == spec.Channel.Close:
                del self._close_errors[channel_id]
            super().on_inbound_method(channel_id, method, payload, content)
        finally:
            self.update_wakeup()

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
        with self.deferring_deliveries():
            super().close(*args, **kwargs)

    def collect(self) -> None:
        """Release the socket and the channels without notifying the broker."""
        super().collect()
        with self._changed:
            wakeup, self._wakeup = self._wakeup, None
            self._inbox.clear()
            self.deferred.clear()
        if wakeup is not None:
            wakeup.close()

    def forked(self, parent: int) -> None:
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


def _close_error(method: Any, payload: bytes) -> Exception:
    (code, text, *cause), _ = amqp.serialization.loads("BsBB", payload, 4)
    error: Exception = exceptions.error_for_code(code, text, tuple(cause), CLOSE_ERRORS[method])
    return error
