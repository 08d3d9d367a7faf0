"""The asyncio shell that runs a `minibroker_client.protocol` connection over a socket.

Acks and publishes without confirms are written to the socket immediately. Requests that await a
reply from the broker are written together at the end of the event-loop iteration.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any

from ... import exceptions
from ...protocol.shell import PendingAnswer
from ...transport.base import Address, Listener
from ...transport.dialling import masked_url, server_name, tls_context, with_context
from ...transport.nonblocking import readable
from ...transport.password_calls import token_refresh_for

if TYPE_CHECKING:
    from ...protocol.core import ProtocolConnection

SILENT = 2
"""Intervals of heartbeats without a byte after which the broker is taken for gone."""
PATIENCE = 5.0
"""Seconds that the broker has to answer `connection.close`."""
CHUNK = 48 << 10
"""Bytes that are read and dealt with in one turn of the loop: a few hundred messages, mostly."""
MOST = 300
"""Events that are dealt with in one turn. Only frames that hold many messages bring more."""
LOOKS = 5
"""Turns that the loop has at most to read what has come, before something is published."""


class ReadingSwitch:
    """Stops reading from a socket while the application has enough to do.

    It reads on as long as somebody waits for an answer, which comes behind the deliveries that are
    on their way. `time` is the loop's.
    """

    def __init__(self, time: Callable[[], float]) -> None:
        self.transport: asyncio.ReadTransport | None = None
        self.on = True
        self.since = 0.0
        """When reading was last resumed."""
        self._time = time
        self._held = False
        self._behind = False
        self._asked = 0

    def hold(self, held: bool) -> None:
        """Read nothing for now, or go on."""
        self._held = held
        self._decide()

    def behind(self, behind: bool) -> None:
        """What was read is still to be dealt with, or not any more."""
        self._behind = behind
        self._decide()

    def ask(self, change: int) -> None:
        """A task begins to wait for an answer (1), or stops (-1)."""
        self._asked += change
        if self._held or self._behind:
            self._decide()

    def _decide(self) -> None:
        on = not (self._held or self._behind) or self._asked > 0
        if on == self.on or self.transport is None or self.transport.is_closing():
            return
        self.on = on
        if on:
            self.since = self._time()
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()


@dataclass(slots=True, eq=False)
class Answer:
    """Makes a `PendingAnswer` awaitable. A task that stops waiting does not disturb others."""

    pending: PendingAnswer
    timeout: float | None
    reading: ReadingSwitch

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
        self.reading.ask(1)
        try:
            async with asyncio.timeout(self.timeout):
                await future
        except TimeoutError:
            raise TimeoutError(
                f"{self.pending.method}: no answer within {self.timeout:g} seconds"
            ) from None
        finally:
            self.reading.ask(-1)


class SocketShell(asyncio.BufferedProtocol):
    """One connection over a socket, in one event loop."""

    at_once = False

    transport: asyncio.Transport

    def __init__(
        self, address: Address, make: Callable[[Address, Any], ProtocolConnection]
    ) -> None:
        self.guard: AbstractContextManager[Any] = nullcontext()
        self._loop = asyncio.get_running_loop()
        self._where = masked_url(address)
        self._on_event: Callable[[], None] = _ignore
        self._on_lost: Callable[[], None] = _ignore
        self._flushing = False
        self._writable = asyncio.Event()
        self._writable.set()
        self._heard = self._sent = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._reading = ReadingSwitch(self._loop.time)
        self._gone = self._loop.create_future()
        self._buffer = memoryview(bytearray(CHUNK))
        self._left = MOST
        """Events that are left of this turn of the loop."""
        self.protocol = make(address, self)
        self._token_refresh = token_refresh_for(self.protocol, self._on_password_call_done)
        self._refresh_timer: asyncio.TimerHandle | None = None

    @classmethod
    async def connect(
        cls,
        address: Address,
        default_port: int,
        tls: bool,
        make: Callable[[Address, Any], ProtocolConnection],
        on_event: Callable[[], None],
        on_lost: Callable[[], None],
    ) -> SocketShell:
        """Connect, log in, and open the virtual host. Raises as the blocking `connect`."""
        shell = cls(address, make)
        try:
            await shell._open(address, default_port, tls)
        except BaseException:
            shell._end(None)
            raise
        shell.protocol.ensure_open()  # or it ended with the same bytes
        shell._on_event, shell._on_lost = on_event, on_lost
        if shell.protocol.urgent:
            shell._loop.call_soon(on_event)
        shell._watch()
        shell._refresh_token()
        return shell

    async def _open(self, address: Address, default_port: int, tls: bool) -> None:
        try:
            async with asyncio.timeout(address.connect_timeout):
                await self._dial(address, default_port, tls)
                await self.perform(self.protocol.opened)
        except TimeoutError:
            raise TimeoutError(
                f"{self._where} did not answer within {address.connect_timeout:g} seconds"
            ) from None
        except OSError as error:
            raise with_context(error, f"cannot connect to {self._where}") from error
        except exceptions.AMQPError as error:
            error.reply_text = f"{error.reply_text} ({self._where})"
            raise

    async def _dial(self, address: Address, default_port: int, tls: bool) -> None:
        context = tls_context(address.ssl) if tls or address.ssl else None
        name = server_name(address) if context is not None else None
        host = address.hostname or "localhost"
        if host.startswith("/"):
            await self._loop.create_unix_connection(
                lambda: self, host, ssl=context, server_hostname=name
            )
        else:
            await self._loop.create_connection(
                lambda: self, host, address.port or default_port, ssl=context, server_hostname=name
            )

    # -- what the connection calls

    @property
    def closed(self) -> bool:
        """Whether it was closed, from either side."""
        return self.protocol.closed

    @property
    def reason(self) -> Exception | None:
        """Why it was closed from the other side, if that is known."""
        return self.protocol.reason

    def channel(self, listener: Listener) -> Any:
        """channel.open, to be awaited."""
        return self.protocol.channel(listener)

    def dispatch(self) -> bool:
        """Deal with one event that came; False when there is none, or others have their turn."""
        protocol = self.protocol
        if protocol.urgent:  # never put off: a return is heard before its confirm wakes anybody
            protocol.urgent.popleft()()
            return True
        self._left -= 1
        if self._left < 0:
            if self._left == -1:
                self._reading.behind(True)
                self._loop.call_soon(self._go_on)
            return False
        if not protocol.inbox:
            return False
        item: Any = protocol.inbox.popleft()
        if hasattr(item, "consumer"):
            protocol.on_consumed(len(item.body))
            item.consumer.callback(item)
        else:
            item()
        return True

    def _go_on(self) -> None:
        self._left = MOST
        self._on_event()
        if self._left >= 0:
            self._reading.behind(False)

    async def ready(
        self,
        timeout: float | None,  # noqa: ASYNC109 -- see Channel
        confirmed: bool,
    ) -> None:
        """Wait until the broker takes messages, and the socket bytes.

        A publish that is not `confirmed` must not go to a broker that has left, so the loop first
        reads what has come. `PublisherBlocked` when the broker takes none within `timeout` seconds.
        """
        if not confirmed:
            for _ in range(LOOKS):
                if self.protocol.closed or not self._reading.on or not readable(self._file):
                    break
                await asyncio.sleep(0)
        if self.protocol.blocked is not None:
            try:
                async with asyncio.timeout(timeout):
                    await self.perform(self.protocol.when_unblocked())
            except TimeoutError:
                text = f"the broker is blocking publishers: {self.protocol.blocked}"
                raise exceptions.PublisherBlocked(text) from None
        if not self._writable.is_set():
            await self._writable.wait()

    async def sent(self) -> None:
        """Wait until the system has everything."""
        while not self.protocol.closed and self.transport.get_write_buffer_size():
            if self._writable.is_set():
                await asyncio.sleep(0)
            else:
                await self._writable.wait()
        self.protocol.ensure_open()

    async def confirmed(self, raw: Any, number: int) -> bool:
        """Whether a publish was acked, once that is known. Raises what ended the channel."""
        ok: bool = await raw.confirmed(number)
        return ok

    def hold(self, held: bool) -> None:
        """Read nothing for now, or go on: the application has enough to do."""
        self._reading.hold(held)

    async def close(self) -> None:
        """connection.close; what was published before is sent first."""
        answered = self.protocol.closed
        try:
            if not answered:
                self.hold(False)
                async with asyncio.timeout(PATIENCE):
                    await self.perform(self.protocol.close())
                answered = True
        except (OSError, exceptions.AMQPError):
            pass  # it is gone, which is what was wanted
        finally:
            if not answered:
                self.transport.abort()  # which does not wait for a broker that reads nothing
            self._end(None)
        _, open_still = await asyncio.wait([self._gone], timeout=PATIENCE)
        if open_still:  # for what the broker was to read, after it had closed
            self.transport.abort()
            await asyncio.wait([self._gone])

    # -- what the protocol calls

    def perform(self, pending: PendingAnswer, timeout: float | None = None) -> Any:
        """An answer, to be awaited."""
        self.push(confirmed=True)
        return Answer(pending, timeout, self._reading)

    def read_available(self) -> None:
        """Nothing: the loop reads. See `ready`."""

    def push(self, confirmed: bool = False) -> bool:
        """There is something to send: see `Shell`."""
        if not confirmed:
            self._flush()
        elif not self._flushing:
            self._flushing = True
            self._loop.call_soon(self._flush)
        return True

    def wait_until_sent(self) -> None:
        """The system has all that it takes without waiting. See `sent` for the rest."""
        self._flush()

    def _flush(self) -> None:
        self._flushing = False
        if self.protocol.size and hasattr(self, "transport") and not self.transport.is_closing():
            for piece in self.protocol.take_pieces():
                self.transport.write(piece)
            self._sent = self._loop.time()

    # -- what asyncio calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The socket is connected."""
        self.transport = transport  # type: ignore[assignment]  # uvloop has its own
        self.transport.set_write_buffer_limits(0)  # what is written is the system's, or waited for
        self._file = transport.get_extra_info("socket").fileno()
        self._reading.transport = self.transport
        self.wait_until_sent()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Where bytes are to be put."""
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Bytes came."""
        self._heard = self._loop.time()
        self.protocol.receive(bytes(self._buffer[:nbytes]))
        if self.protocol.closed:
            self._flush()
            self._end(None)
            return
        self.protocol.in_doubt = 0
        if self.protocol.size:
            self._flush()
        if self.protocol.inbox or self.protocol.urgent:
            if self._left >= 0:
                self._left = MOST
            self._on_event()

    def pause_writing(self) -> None:
        """The broker does not take more at present."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """The broker takes more."""
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """The socket is gone."""
        self._lost(str(exc) if exc is not None else "the broker closed it")
        if not self._gone.done():
            self._gone.set_result(None)

    # -- heartbeats

    def _watch(self) -> None:
        beat = self.protocol.heartbeat
        if not beat or self.protocol.closed:
            return
        now = self._loop.time()
        silent = now - max(self._heard, self._reading.since) >= beat * SILENT
        if silent and self._reading.on:
            self.transport.abort()
            self._lost(f"no data received for {beat * SILENT:g} seconds, heartbeats were missed")
            return
        if now - self._sent >= beat / 2:
            self.protocol.send_heartbeat()
            self._flush()
        self._timer = self._loop.call_later(beat / 4, self._watch)

    # -- token refresh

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

    # -- closing

    def _lost(self, reason: str) -> None:
        self._end(exceptions.ConnectionLost(f"the connection to {self._where} was lost: {reason}"))

    def _end(self, error: Exception | None) -> None:
        for timer in (self._timer, self._refresh_timer):
            if timer is not None:
                timer.cancel()
        self._writable.set()
        if hasattr(self, "transport"):
            self.transport.close()
        elif not self._gone.done():
            self._gone.set_result(None)
        already = self.protocol.closed and self._on_lost is _ignore
        self.protocol.end(error)
        if not already:
            on_lost, self._on_lost = self._on_lost, _ignore
            while self.protocol.inbox:  # deliveries without acks exist only here
                self._go_on()
            on_lost()


def _ignore() -> None:
    pass
