"""The asyncio shell that runs a `network.protocol` connection over a socket.

Acks and publishes without confirms are written to the socket immediately. Requests that await a
reply from the broker are written together at the end of the event-loop iteration.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, cast

from minibroker.common.forks import on_fork, release_in_child
from minibroker.common.unix_sockets import require_unix_sockets

from ... import exceptions
from ...network.dialling import (
    masked_url,
    server_name,
    set_socket_options,
    tls_context,
    with_context,
)
from ...network.nonblocking import readable
from ...network.password_calls import token_refresh_for
from ...network.protocol.deliveries import SocketDelivery
from ...network.protocol.shell import PendingAnswer, because_blocked
from ...transport.base import Address, Listener
from ...transport.steps import MaybeAwaitable
from .base import AsyncShell

if TYPE_CHECKING:
    from ...network.protocol.channel import ProtocolChannel
    from ...network.protocol.connection import ProtocolConnection

MAX_MISSED_HEARTBEATS = 2
"""The number of heartbeat intervals without data after which the connection counts as lost."""
CLOSE_TIMEOUT = 5.0
"""Seconds to wait for the reply to `connection.close`, and then for the socket to close."""
READ_SIZE = 48 << 10
"""Bytes read in one event-loop iteration, which is typically a few hundred messages."""
EVENTS_PER_ITERATION = 300
"""The maximum number of events dispatched in one event-loop iteration."""
MAX_READS_BEFORE_PUBLISH = 5
"""The maximum number of event-loop iterations spent reading before an unconfirmed publish."""


class ReadingSwitch:
    """Pauses reading from a socket while the application is behind with its deliveries.

    Reading continues while any task awaits a reply, because the reply arrives after the deliveries
    that are already in flight. `time` is the event loop's clock.
    """

    def __init__(self, time: Callable[[], float]) -> None:
        self.transport: asyncio.ReadTransport | None = None
        self.is_reading = True
        self.resumed_at = 0.0
        self._time = time
        self._held = False
        self._undispatched = False
        self._waiters = 0

    def hold(self, held: bool) -> None:
        """Request or release a pause for backpressure."""
        self._held = held
        self._update()

    def set_undispatched(self, undispatched: bool) -> None:
        """Record whether events that were already read still await dispatch."""
        self._undispatched = undispatched
        self._update()

    def add_waiters(self, change: int) -> None:
        """Record that a task has started (1) or stopped (-1) waiting for a reply."""
        self._waiters += change
        if self._held or self._undispatched:
            self._update()

    def _update(self) -> None:
        should_read = not (self._held or self._undispatched) or self._waiters > 0
        if should_read == self.is_reading or self.transport is None or self.transport.is_closing():
            return
        self.is_reading = should_read
        if should_read:
            self.resumed_at = self._time()
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()


@dataclass(slots=True, eq=False)
class Answer:
    """An awaitable for a `PendingAnswer`. Cancelling the wait does not affect the reply."""

    pending: PendingAnswer
    timeout: float | None
    reading: ReadingSwitch
    protocol: ProtocolConnection

    def __await__(self) -> Generator[Any, None, Any]:
        if not self.pending.done:
            yield from self._wait().__await__()
        return self.pending.result()

    async def _wait(self) -> None:
        future = asyncio.get_running_loop().create_future()

        def done() -> None:
            if not future.done():
                future.set_result(None)

        self.pending.callback = done
        self.reading.add_waiters(1)
        try:
            async with asyncio.timeout(self.timeout):
                await future
        except TimeoutError:
            self.pending.abandoned = True
            raise TimeoutError(
                f"{self.pending.method}: no answer within {self.timeout:g} seconds"
                + because_blocked(self.protocol.blocked)
            ) from None
        finally:
            self.reading.add_waiters(-1)


class SocketShell(asyncio.BufferedProtocol, AsyncShell["ProtocolChannel"]):
    """A connection over a socket, in one event loop."""

    is_synchronous = False
    uses_socket = True

    def __init__(self, address: Address, protocol_type: type[ProtocolConnection]) -> None:
        self.transport: asyncio.Transport | None = None
        """The socket's asyncio transport, or `None` until the socket is connected."""
        self.went_silent = False
        self.guard: AbstractContextManager[None] = nullcontext()
        self._loop = asyncio.get_running_loop()
        self._url = masked_url(address)
        self._on_event: Callable[[], None] = _ignore
        self._on_lost: Callable[[], None] = _ignore
        self._flush_scheduled = False
        self._writable = asyncio.Event()
        self._writable.set()
        self._last_received = self._last_sent = self._loop.time()
        self._heartbeat_timer: asyncio.TimerHandle | None = None
        self._reading = ReadingSwitch(self._loop.time)
        self._socket_closed = self._loop.create_future()
        self._buffer = memoryview(bytearray(READ_SIZE))
        self._reads_directly = False
        """Whether the next read goes into a message body instead of `_buffer`."""
        self._events_left = EVENTS_PER_ITERATION
        self.protocol = protocol_type(address, self)
        self._token_refresh = token_refresh_for(self.protocol, self._on_password_call_done)
        self._refresh_timer: asyncio.TimerHandle | None = None

    @classmethod
    async def connect(
        cls,
        address: Address,
        default_port: int,
        tls: bool,
        protocol_type: type[ProtocolConnection],
        on_event: Callable[[], None],
        on_lost: Callable[[], None],
    ) -> SocketShell:
        """Connect, log in and open the virtual host. Raises the same errors as the blocking API."""
        shell = cls(address, protocol_type)
        try:
            await shell._open(address, default_port, tls)
        except BaseException:
            shell._end(None)
            raise
        shell.protocol.ensure_open()  # the read that completed the handshake may have closed it
        shell._on_event, shell._on_lost = on_event, on_lost
        if shell.protocol.urgent:
            shell._loop.call_soon(on_event)
        shell._check_heartbeats()
        shell._refresh_token()
        return shell

    async def _open(self, address: Address, default_port: int, tls: bool) -> None:
        limit = address.connect_timeout and max(address.connect_timeout, address.start_timeout)
        try:
            async with asyncio.timeout(limit):
                await self._connect_socket(address, default_port, tls)
                await self.perform(self.protocol.opened)
        except TimeoutError:
            raise TimeoutError(
                f"{self._url} did not answer within {address.connect_timeout:g} seconds"
            ) from None
        except OSError as error:
            raise with_context(error, f"cannot connect to {self._url}") from error
        except exceptions.AMQPError as error:
            error.reply_text = f"{error.reply_text} ({self._url})"
            raise

    async def _connect_socket(self, address: Address, default_port: int, tls: bool) -> None:
        context = tls_context(address.ssl) if tls or address.ssl else None
        name = server_name(address) if context is not None else None
        host = address.hostname or "localhost"
        if host.startswith("/"):
            require_unix_sockets()
            await self._loop.create_unix_connection(
                lambda: self, host, ssl=context, server_hostname=name
            )
        else:
            await self._loop.create_connection(
                lambda: self, host, address.port or default_port, ssl=context, server_hostname=name
            )

    # -- `AsyncShell`

    @property
    def closed(self) -> bool:
        """Whether either side has closed the connection."""
        return self.protocol.closed

    @property
    def blocked(self) -> str | None:
        """The reason why the broker is blocking publishers, or `None` if it is not."""
        return self.protocol.blocked

    @property
    def reason(self) -> Exception | None:
        """The error that ended the connection, if there was one."""
        return self.protocol.reason

    @property
    def server_properties(self) -> Mapping[str, Any]:
        """The properties from the broker's handshake."""
        return self.protocol.server_properties

    @property
    def heartbeat(self) -> float:
        """The negotiated heartbeat interval in seconds, or 0 without heartbeats."""
        return self.protocol.heartbeat

    @property
    def is_ready(self) -> bool:
        """Whether the broker accepts publishes and the socket is writable."""
        protocol = self.protocol
        return (protocol.blocked is None or protocol.directory_is_full) and self._writable.is_set()

    def channel(self, listener: Listener) -> MaybeAwaitable[ProtocolChannel]:
        """Open a channel. The result must be awaited."""
        return self.protocol.channel(listener)

    def dispatch(self) -> bool:
        """Dispatch one delivery or event; see `AsyncShell.dispatch`."""
        protocol = self.protocol
        if protocol.urgent:  # never deferred: a return must be handled before its confirm
            protocol.urgent.popleft()()
            return True
        self._events_left -= 1
        if self._events_left < 0:
            if self._events_left == -1:
                self._reading.set_undispatched(True)
                self._loop.call_soon(self._resume_dispatch)
            return False
        if not protocol.inbox:
            return False
        item = protocol.inbox.popleft()
        if isinstance(item, SocketDelivery):
            protocol.on_consumed(len(item.body))
            item.consumer.callback(item)  # type: ignore[union-attr]  # consume() gave it one
        else:
            item()
        return True

    def _resume_dispatch(self) -> None:
        self._events_left = EVENTS_PER_ITERATION
        self._on_event()
        if self._events_left >= 0:
            self._reading.set_undispatched(False)

    async def ready(self, confirming: bool, /) -> None:
        """Wait until the broker accepts publishes and the socket is writable.

        Without confirms, a message sent to a broker that has disconnected would be lost silently,
        so the event loop first reads any available input.
        """
        if not confirming:
            for _ in range(MAX_READS_BEFORE_PUBLISH):
                if self.protocol.closed or not (self._reading.is_reading and readable(self._fd)):
                    break
                await asyncio.sleep(0)
        protocol = self.protocol
        if protocol.blocked is not None and not (
            protocol.directory_is_full or protocol.admits_caller()
        ):
            await self.perform(protocol.when_unblocked())
        if not self._writable.is_set():
            await self._writable.wait()

    async def published(self, channel: ProtocolChannel) -> None:
        """Wait until all output has been passed to the operating system."""
        assert self.transport is not None
        while not self.protocol.closed and self.transport.get_write_buffer_size():
            if self._writable.is_set():
                await asyncio.sleep(0)
            else:
                await self._writable.wait()
        self.protocol.ensure_open()

    async def confirmed(self, channel: ProtocolChannel, number: int) -> bool:
        """Wait for the confirm of a publish; see `AsyncShell.confirmed`."""
        if not channel.publish_tracker.is_pending(number):
            return channel.publish_tracker.take(number)
        acked: bool = await channel.confirmed(number)
        return acked

    def when_confirmed(
        self, channel: ProtocolChannel, number: int, callback: Callable[[bool | Exception], None]
    ) -> bool:
        """Pass the confirm of a publish to a callback; see `AsyncShell.when_confirmed`."""

        def done(is_answered: bool) -> None:
            self._reading.add_waiters(-1)
            tracker = channel.publish_tracker
            callback(tracker.take(number) if is_answered else channel._closed_error())

        self._reading.add_waiters(1)
        channel.publish_tracker.when_confirmed(number, done)
        return True

    def hold(self, held: bool) -> None:
        """Stop or resume reading from the socket."""
        self._reading.hold(held)

    async def close(self) -> None:
        """Send any pending publishes, then close the connection with `connection.close`."""
        assert self.transport is not None
        answered = self.protocol.closed
        try:
            if not answered:
                self.hold(False)
                async with asyncio.timeout(CLOSE_TIMEOUT):
                    await self.perform(self.protocol.close())
                answered = True
        except OSError, exceptions.AMQPError:
            pass  # the connection has ended anyway
        finally:
            if not answered:
                self.transport.abort()  # `close` would wait for a broker that has stopped reading
            self._end(None)
        _, still_open = await asyncio.wait([self._socket_closed], timeout=CLOSE_TIMEOUT)
        if still_open:  # the broker has closed the connection without reading the remaining output
            self.transport.abort()
            await asyncio.wait([self._socket_closed])

    # -- `network.protocol.shell.ProtocolShell`

    def perform(self, pending: PendingAnswer, timeout: float | None = None) -> Answer:
        """Schedule a write of the pending output, and return an awaitable for the reply."""
        self.push(confirmed=True)
        return Answer(pending, timeout, self._reading, self.protocol)

    def read_available(self) -> None:
        """Do nothing, because `ready` has already let the event loop read."""

    def push(self, confirmed: bool = False) -> bool:
        """Write the pending output now or, if `confirmed`, at the end of the loop iteration."""
        if not confirmed:
            self._flush()
        elif not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)
        return True

    def wait_until_sent(self) -> None:
        """Write the pending output without blocking. `published` waits for the rest."""
        self._flush()

    @property
    def congested(self) -> bool:
        """Whether output is waiting for space in the socket's send buffer."""
        return not self._writable.is_set()

    def send_unless_stalled(self, timeout: float) -> bool:
        """Write the pending output without blocking. `PublishTimeout` limits the wait instead."""
        self._flush()
        return True

    def _flush(self) -> None:
        self._flush_scheduled = False
        if self.protocol.size and self.transport is not None and not self.transport.is_closing():
            for piece in self.protocol.take_pieces():
                self.transport.write(piece)
            self._last_sent = self._loop.time()

    # -- `asyncio.BufferedProtocol`

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport of the connected socket, and start the handshake."""
        self.transport = cast("asyncio.Transport", transport)  # uvloop's is not a subclass
        # Any buffered output makes publishers wait. A TLS transport pauses on reaching the limit
        # instead of on exceeding it, so a limit of 0 would pause it with an empty buffer.
        is_tls = transport.get_extra_info("sslcontext") is not None
        self.transport.set_write_buffer_limits(1 if is_tls else 0, 0)
        sock = transport.get_extra_info("socket")
        set_socket_options(sock)
        self._socket, self._fd = sock, sock.fileno()
        on_fork(self._forked)
        self._reading.transport = self.transport
        self.wait_until_sent()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer for the next read."""
        direct_buffer = self.protocol.reader.direct_buffer()
        self._reads_directly = direct_buffer is not None
        return self._buffer if direct_buffer is None else direct_buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Parse the bytes that were read, and dispatch the resulting events."""
        self._last_received = self._loop.time()
        if self._reads_directly:
            self.protocol.reader.frames.direct_buffer_updated(nbytes)
        else:
            self.protocol.receive(bytes(self._buffer[:nbytes]))
        if self.protocol.closed:
            self._flush()
            self._end(None)
            return
        self.protocol.in_doubt = 0
        if self.protocol.size:
            self._flush()
        if self.protocol.inbox or self.protocol.urgent:
            if self._events_left >= 0:
                self._events_left = EVENTS_PER_ITERATION
            self._on_event()

    def pause_writing(self) -> None:
        """Make publishers wait, because the socket's send buffer is full."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Wake the publishers that are waiting for the socket."""
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """End the connection, because its socket has closed."""
        if isinstance(exc, ConnectionError):
            self._read_rest()
        self._end_as_lost(str(exc) if exc is not None else "the broker closed it")
        if not self._socket_closed.done():
            self._socket_closed.set_result(None)

    def _read_rest(self) -> None:
        """Parse the input that a failed write left unread, which may have the broker's reason."""
        assert self.transport is not None
        info = self.transport.get_extra_info
        if info("sslcontext") is not None:
            return
        with suppress(OSError, AttributeError), info("socket").dup() as rest:
            rest.setblocking(False)
            while not self.protocol.closed and (data := rest.recv(READ_SIZE)):
                self.protocol.receive(data)

    # -- Heartbeats

    def _check_heartbeats(self) -> None:
        interval = self.protocol.heartbeat
        if not interval or self.protocol.closed:
            return
        now, limit = self._loop.time(), interval * MAX_MISSED_HEARTBEATS
        silent = now - max(self._last_received, self._reading.resumed_at) >= limit
        if silent and self._reading.is_reading:
            self.abort_as_silent(f"no data received for {limit:g} seconds, heartbeats were missed")
            return
        if now - self._last_sent >= interval / 2:
            self.protocol.send_heartbeat()
            self._flush()
        self._heartbeat_timer = self._loop.call_later(interval / 4, self._check_heartbeats)

    # -- Token refresh

    def _refresh_token(self) -> None:
        if self._token_refresh is None:
            return
        if self._refresh_timer is not None:
            self._refresh_timer.cancel()
        self._token_refresh.poll()
        self._flush()
        if (delay := self._token_refresh.delay()) < inf:
            self._refresh_timer = self._loop.call_later(delay, self._refresh_token)

    def _on_password_call_done(self) -> None:
        with suppress(RuntimeError):  # the loop was closed during the call
            self._loop.call_soon_threadsafe(self._refresh_token)

    # -- Closing

    def abort(self) -> None:
        """Close the socket without waiting for the broker."""
        if self.transport is not None:
            self.transport.abort()

    def abort_as_silent(self, reason: str) -> None:
        """End the connection to a broker that has stopped responding."""
        self.went_silent = True
        self.abort()
        self._end_as_lost(reason)

    def _forked(self, parent: int) -> None:
        """Release the socket in a forked child, which would otherwise keep the connection open."""
        if not self._socket_closed.done():
            release_in_child([self._socket.fileno()])  # with TLS, it may be closed already

    def _end_as_lost(self, reason: str) -> None:
        self._end(exceptions.ConnectionLost(f"the connection to {self._url} was lost: {reason}"))

    def _end(self, error: Exception | None) -> None:
        for timer in (self._heartbeat_timer, self._refresh_timer):
            if timer is not None:
                timer.cancel()
        self._writable.set()
        if self.transport is not None:
            self.transport.close()
        elif not self._socket_closed.done():
            self._socket_closed.set_result(None)
        is_reported = self.protocol.closed and self._on_lost is _ignore
        self.protocol.end(error)
        if not is_reported:
            on_lost, self._on_lost = self._on_lost, _ignore
            if self.protocol.urgent:  # otherwise a returned message would count as confirmed
                self._on_event()
            while self.protocol.inbox:  # the broker has already deleted these auto-ack deliveries
                self._resume_dispatch()
            on_lost()


def _ignore() -> None:
    pass
