"""A blocking confirm channel for the outbox's thread, on a connection of an event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from concurrent import futures
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import Any

from minibroker.wire.amqp.spec import ConfirmSelect

from ...exceptions import ConnectionLost, PublisherBlocked, PublisherRefused
from ...lifecycle.steps import ChannelIO, MaybeAwaitable, as_socket_channel, resolve
from ...outbox.host import SendingChannel
from ...outbox.offline import OfflineChannel
from ...protocol.shell import because_blocked
from ...transport.base import Listener, PropertyValues, Returned
from ..async_channel import CONNECTION_ERRORS
from ..shells import Shell

LOOP_CHECK_INTERVAL = 0.25
"""Seconds between a waiting thread's checks that the event loop has not been closed."""
OPEN_TIMEOUT = 1.0
"""Seconds that the thread waits for a new channel. It stores no message during that time."""


def call_in_loop(loop: asyncio.AbstractEventLoop, call: Callable[[], object]) -> Any:
    """Run a call in an event loop and wait for it. Raises `ConnectionLost` if the loop ends."""
    finished: futures.Future[asyncio.Task[object]] = futures.Future()
    tasks: list[asyncio.Task[object]] = []

    async def run() -> object:
        return await resolve(call())

    def start() -> None:
        tasks.append(loop.create_task(run()))
        tasks[0].add_done_callback(finished.set_result)

    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(start)
    while not (finished.done() or loop.is_closed()):
        with suppress(TimeoutError):
            finished.result(LOOP_CHECK_INTERVAL)
    if not finished.done() or tasks[0].cancelled():
        raise ConnectionLost("the event loop is shutting down")
    return tasks[0].result()


class LoopChannel(SendingChannel):
    """A channel of a shell. The public methods block, and the private ones run in the loop.

    Args:
        loop: The shell's event loop.
        shell: The transport connection.
        listener: Receives the returned messages, in the thread that calls `answer`.
        on_answer: Called in the loop when a publish is no longer in flight.
        on_blocked: Called in the loop when the broker blocks a publish.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        shell: Shell[ChannelIO],
        listener: Listener,
        on_answer: Callable[[], None],
        on_blocked: Callable[[], None],
    ) -> None:
        self._loop, self._shell, self._listener = loop, shell, listener
        self._on_answer, self._on_blocked = on_answer, on_blocked
        self._numbers = count(1)
        self._in_flight: set[asyncio.Task[bool]] = set()
        self._answered = asyncio.Event()
        self._answers: dict[int, bool | Exception] = {}
        self._returns: deque[Returned] = deque()
        self._error: Exception | None = None
        """The error that has ended the channel."""
        self._raw: ChannelIO = OfflineChannel()
        self._opening: asyncio.Task[None]
        call_in_loop(loop, self._start_opening)

    @property
    def closed(self) -> bool:
        """Whether either side has closed the channel."""
        return self._raw.closed or self._error is not None

    def properties(self, values: Mapping[str, Any]) -> PropertyValues:
        """Build a properties record for `publish`."""
        return self._raw.properties(values)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Any,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> int:
        """Publish a message and return its number. Raises `PublisherBlocked` after `timeout`."""

        def send(wait: float | None) -> MaybeAwaitable[int]:
            return self._raw.publish(exchange, routing_key, body, properties, mandatory, wait)

        number: int = call_in_loop(self._loop, partial(self._publish, send, timeout))
        return number

    def answer(self, number: int) -> bool | Exception | None:
        """Return the outcome of a publish, after reporting the returns that preceded it."""
        answer = self._answers.pop(number, None)
        while self._returns:
            self._listener.returned(self._returns.popleft())
        return answer

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Wait until at most `outstanding` publishes are in flight, or the channel fails."""
        call_in_loop(self._loop, partial(self._wait, outstanding, timeout))

    def close(self) -> None:
        """Close the channel."""
        call_in_loop(self._loop, self._close)

    # -- In the event loop

    async def _start_opening(self) -> None:
        """Open the channel. If the broker is slow, let that continue in the background."""
        self._opening = self._loop.create_task(self._open())
        await asyncio.wait([self._opening], timeout=OPEN_TIMEOUT)
        if not self._opening.done():
            self._opening.add_done_callback(lambda _: self._on_answer())
        await self._raise_if_closed()

    async def _open(self) -> None:
        listener = Listener(self._returns.append, at_once=True, closed=self._on_closed)
        try:
            self._raw = await resolve(self._shell.channel(listener))
            await resolve(self._raw.call(ConfirmSelect()))
        except Exception as error:  # noqa: BLE001 -- passed to the outbox's thread
            self._on_closed(error)

    async def _close(self) -> None:
        await asyncio.wait([self._opening])
        await resolve(self._raw.close())

    async def _publish(
        self, send: Callable[[float | None], MaybeAwaitable[int]], seconds: float | None
    ) -> int:
        await self._raise_if_closed()
        try:
            async with asyncio.timeout(seconds):
                return await self._send(send, seconds)
        except PublisherBlocked:
            self._on_blocked()
            raise
        except TimeoutError:
            await self._raise_if_closed()
            if self._shell.is_synchronous or self._is_socket_blocked():
                self._on_blocked()
            text = f"the broker is not accepting messages{because_blocked(self._shell.blocked)}"
            raise PublisherBlocked(text) from None
        except Exception as error:
            if self._raw.closed:
                self._on_closed(error)
            await self._raise_if_closed()
            raise

    async def _send(
        self, send: Callable[[float | None], MaybeAwaitable[int]], seconds: float | None
    ) -> int:
        if not self._opening.done():
            await asyncio.wait([self._opening])
            await self._raise_if_closed()
        while True:
            try:
                return self._track(send(await self._shell.ready(None, True)))
            except PublisherBlocked as error:
                if seconds is not None or isinstance(error, PublisherRefused):
                    raise
            await self._shell.wait_for_disk(inf)

    def _track(self, sent: MaybeAwaitable[int]) -> int:
        # A backend's publish is awaited in the task too, so that publishes are sent in batches.
        number, task = next(self._numbers), self._loop.create_task(self._confirmed(sent))
        self._in_flight.add(task)
        task.add_done_callback(partial(self._on_done, number))
        return number

    def _is_socket_blocked(self) -> bool:
        socket = as_socket_channel(self._raw)
        return socket is not None and socket.is_blocked

    async def _confirmed(self, sent: int | Awaitable[int]) -> bool:
        return await self._shell.confirmed(self._raw, await resolve(sent))

    def _on_done(self, number: int, task: asyncio.Task[bool]) -> None:
        try:
            self._answers[number] = task.result()
        except asyncio.CancelledError:
            self._on_closed(ConnectionLost("the wait for a confirm was cancelled"))
        except Exception as error:  # noqa: BLE001 -- passed to the outbox's thread
            if self._raw.closed or self._shell.closed or isinstance(error, CONNECTION_ERRORS):
                self._on_closed(error)
            else:
                self._answers[number] = error
        self._in_flight.remove(task)
        self._answered.set()
        self._on_answer()

    def _on_closed(self, error: Exception) -> bool:
        self._error = self._error or error
        return True

    async def _wait(self, outstanding: int, seconds: float | None) -> None:
        await self._raise_if_closed()
        async with asyncio.timeout(seconds):
            while len(self._in_flight) > outstanding:
                self._answered.clear()
                await self._answered.wait()
        await self._raise_if_closed()

    async def _raise_if_closed(self) -> None:
        if not self.closed:
            return
        if self._in_flight:  # record the last confirms, so that those messages are not resent
            self._shell.on_channel_closed()
            await asyncio.wait(self._in_flight)
        if self._error is None or self._shell.closed:
            raise ConnectionLost(str(self._error or "the connection was lost"))
        raise self._error
