"""The asyncio shell for an in-process broker. Calls are synchronous; only events are awaited.

Each call takes the broker's lock, which is never held for longer than one call. With `file://`,
confirms come from the commit thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from ...exceptions import PublisherBlocked, RecoverableConnectionError
from ...transport.base import Listener

MOST = 200
"""Events that are dealt with in one turn of the loop."""
ROOM = 256 << 10
"""Bytes that the broker delivers ahead of the loop, so that a long queue does not come at once."""


class LocalShell:
    """One connection within the process, in one event loop."""

    at_once = True
    reason: Exception | None = None
    """Why it was closed from the other side: that is not known here."""

    def __init__(
        self, inner: Any, on_event: Callable[[], None], on_lost: Callable[[], None]
    ) -> None:
        """`inner` is a connection of `transport.memory`."""
        self._loop = asyncio.get_running_loop()
        self._on_event = on_event
        self._on_lost = on_lost
        self._inner = inner
        self._woken = False
        self._held = False
        self._ended = False
        self._confirming: set[Any] = set()
        """The channels on which somebody may be waiting for a confirm."""
        self._unblocked: asyncio.Future[None] | None = None
        """Done when the broker takes messages again, or the connection is closed."""
        self._gate = self._inner.inner.vhost.broker.flow_control
        self._left = MOST
        """Events that are left of this turn of the loop."""
        self._inner.add_wake_callback(self.wake)
        self._inner.refill_send_budget(ROOM)

    @property
    def closed(self) -> bool:
        """Whether it was closed, from either side."""
        closed: bool = self._inner.closed
        return closed

    def channel(self, listener: Listener) -> Any:
        """channel.open."""
        return self._inner.channel(replace(listener, ended=self.wake))

    def wake(self) -> None:
        """Something lies in the outbox, or was closed. By any thread, also under the lock."""
        if not self._woken:
            self._woken = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._look)

    def _look(self) -> None:
        self._woken = False
        self._left = MOST
        if self._inner.closed:
            self._end()
        else:
            self._on_event()
            self._give_up_confirms()

    def _give_up_confirms(self) -> None:
        """Wake those who wait for a confirm on a channel that is closed."""
        for raw in list(self._confirming):
            if raw.closed or not raw.unconfirmed:
                self._confirming.remove(raw)
                raw.confirms.abandon()

    def dispatch(self) -> bool:
        """Deal with one event that came; False when there is none, or others have their turn."""
        if not self._left:
            self.wake()
            return False
        self._left -= 1
        found: bool = self._inner.dispatch_one()
        if not found and self._inner.inner.congested and not self._held:
            self._inner.refill_send_budget(ROOM)
        return found

    async def sent(self) -> None:
        """Nothing to wait for: the broker has it."""

    async def ready(
        self,
        timeout: float | None,  # noqa: ASYNC109 -- as sockets
        confirmed: bool,
    ) -> None:
        """Wait until the broker takes messages, without holding up the loop.

        `PublisherBlocked` when it does not within `timeout` seconds.
        """
        while self._gate.blocked and (blocked := self._blocked()) is not None:
            assert self._unblocked is not None
            try:
                async with asyncio.timeout(timeout):
                    await asyncio.wait([self._unblocked])
            except TimeoutError:
                text = f"the broker is blocking publishers: {blocked}"
                raise PublisherBlocked(text) from None
            if self._ended:
                raise RecoverableConnectionError("the connection is closed", "basic.publish")

    def _blocked(self) -> str | None:
        """Why the broker takes no messages; `_unblocked` is done when it does."""
        if self._unblocked is not None and not self._unblocked.done():
            still: str | None = self._inner.blocked
            return still
        unblocked = self._loop.create_future()
        blocked: str | None = self._inner.when_unblocked(partial(self._on_unblocked, unblocked))
        self._unblocked = None if blocked is None else unblocked
        return blocked

    def _on_unblocked(self, unblocked: asyncio.Future[None]) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(_finish, unblocked)

    async def confirmed(self, raw: Any, number: int) -> bool:
        """Whether a publish was acked, once that is known. Raises what ended the channel."""
        ok: bool | None = raw.answer(number)
        if ok is None and not raw.closed:
            answered = self._loop.create_future()
            raw.confirms.when_confirmed(number, lambda _: _finish(answered))
            self._confirming.add(raw)
            self._on_event()  # the answer may be there already
            await answered
            ok = raw.answer(number)
        if ok is None:
            raise RecoverableConnectionError("the channel is closed", "basic.publish")
        return ok

    def hold(self, held: bool) -> None:
        """Take no more than the outbox has room for, or go on."""
        if self._held and not held:
            self.wake()
        self._held = held

    async def close(self) -> None:
        """connection.close."""
        try:
            self._inner.close()
        finally:
            self._end()

    def _end(self) -> None:
        if not self._ended:
            self._ended = True
            _finish(self._unblocked)
            self._give_up_confirms()
            self._on_lost()


def _finish(future: asyncio.Future[None] | None) -> None:
    if future is not None and not future.done():
        future.set_result(None)
