"""A confirm channel for the outbox, whose calls never block the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from itertools import count
from typing import Any

from minibroker.wire.amqp.spec import ConfirmSelect

from ...exceptions import ConnectionLost, PublisherBlocked, PublisherRefused
from ...network.protocol.shell import because_blocked
from ...outbox.host import SendingChannel
from ...transport.base import Listener, PropertyValues
from ...transport.publishes import PublishTracker
from ...transport.steps import ChannelIO, MaybeAwaitable, resolve
from ..async_channel import CONNECTION_ERRORS
from ..shells import AsyncShell

FATAL_ERRORS = (*CONNECTION_ERRORS, PublisherBlocked)
"""The errors of a publish in flight that are no verdict on its message."""


class LoopChannel(SendingChannel):
    """A channel of a shell, which reports each answered and each blocked publish to a callback."""

    _raw: ChannelIO

    def __init__(
        self,
        shell: AsyncShell[ChannelIO],
        on_answer: Callable[[], None],
        on_blocked: Callable[[], None],
    ) -> None:
        self._shell, self._on_answer, self._on_blocked = shell, on_answer, on_blocked
        self.publish_tracker = PublishTracker()
        self._numbers = count(1)
        self._in_flight: dict[int, asyncio.Task[bool] | None] = {}
        """The unanswered publishes, each with the task that awaits its confirm, if it needs one."""
        self._answered = asyncio.Event()
        self._answers: dict[int, bool | Exception] = {}
        self._error: Exception | None = None
        """The error that has ended the channel."""

    async def open(self, listener: Listener) -> None:
        """Open the channel at the broker."""
        listener = Listener(listener.returned, at_once=True, closed=self._on_closed)
        self._raw = await resolve(self._shell.channel(listener))
        await resolve(self._raw.call(ConfirmSelect()))

    @property
    def socket_channel(self) -> None:
        """`None`, because the outbox must not wait for the socket on the event loop."""
        return None

    @property
    def closed(self) -> bool:
        """Whether the channel has ended, and the confirms that preceded that are recorded."""
        if self._error is None and not self._raw.closed:
            return False
        return not self._in_flight or self._shell.closed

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
        """Publish a message and return its number.

        If the broker does not accept it now, a task sends it later if `timeout` is `None`.
        Otherwise this raises `PublisherBlocked`.
        """
        shell, raw, number = self._shell, self._raw, next(self._numbers)
        if timeout is None:
            send = partial(raw.publish, exchange, routing_key, body, properties, mandatory, 0)
            self._await_confirm(number, partial(self._send_when_ready, send))
            return number
        if self._error is not None or raw.closed or not shell.is_ready:
            if blocked := shell.blocked:
                self._on_blocked()
            raise PublisherBlocked(
                f"the broker is not accepting messages{because_blocked(blocked)}"
            )
        self._in_flight[number] = None
        try:
            sent = raw.publish(exchange, routing_key, body, properties, mandatory, 0)
        except Exception as error:
            if raw.closed:  # report it as a socket does, after the earlier confirms
                self._record(number, error)
                return number
            del self._in_flight[number]
            if isinstance(error, PublisherBlocked):
                self._on_blocked()
            raise
        record = partial(self._record, number)
        if not (isinstance(sent, int) and shell.when_confirmed(raw, sent, record)):
            self._await_confirm(number, lambda: sent)
        return number

    def answer(self, number: int) -> bool | Exception | None:
        """Return the outcome of a publish, or `None` if it has none."""
        return self._answers.pop(number, None)

    def wait_for_answers(self, outstanding: int, timeout: float | None = None) -> None:
        """Raise the channel's error, or `TimeoutError` if too many publishes are in flight."""
        if self.closed:
            if self._error is None or self._shell.closed:
                raise ConnectionLost(str(self._error or "the connection was lost"))
            raise self._error
        if len(self._in_flight) > outstanding:
            raise TimeoutError

    async def wait_until_answered(self) -> None:
        """Wait until no publish is in flight, or raise the error that ends the channel."""
        while self._in_flight:
            self._answered.clear()
            await self._answered.wait()
        self.wait_for_answers(0)

    def close(self) -> MaybeAwaitable[None]:
        """Close the channel."""
        return self._raw.close()

    async def _send_when_ready(self, send: Callable[[], MaybeAwaitable[int]]) -> int:
        while True:
            await self._shell.ready(True)
            try:
                return await resolve(send())
            except PublisherRefused:
                raise
            except PublisherBlocked:
                await self._shell.wait_for_disk()

    def _await_confirm(self, number: int, send: Callable[[], MaybeAwaitable[int]]) -> None:
        # A backend's publish is awaited in the task too, so that publishes are sent in batches.
        async def confirmed() -> bool:
            return await self._shell.confirmed(self._raw, await resolve(send()))

        self._in_flight[number] = task = asyncio.create_task(confirmed())
        task.add_done_callback(partial(self._on_done, number))

    def _on_done(self, number: int, task: asyncio.Task[bool]) -> None:
        try:
            answer: bool | Exception = task.result()
        except asyncio.CancelledError:
            answer = ConnectionLost("the wait for a confirm was cancelled")
        except Exception as error:  # noqa: BLE001 -- passed to the outbox
            answer = error
        self._record(number, answer)

    def _record(self, number: int, answer: bool | Exception) -> None:
        del self._in_flight[number]
        is_fatal = isinstance(answer, FATAL_ERRORS) and not isinstance(answer, PublisherRefused)
        if isinstance(answer, Exception) and (self._raw.closed or self._shell.closed or is_fatal):
            self._on_closed(answer)
        else:
            self._answers[number] = answer
        self._answered.set()
        self._on_answer()
        if isinstance(answer, PublisherRefused):
            self._on_blocked()

    def _on_closed(self, error: Exception) -> bool:
        self._error = self._error or error
        self._shell.on_channel_closed()
        return True
