"""The event loop's side of the publish buffer, which never touches the disk or the store's lock."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import TypeAlias

from ...exceptions import ConnectionLost, MessageNacked, MessageReturned
from ...lifecycle.steps import ChannelIO
from ...outbox.host import Waiter
from ...outbox.intake import Intake
from ...outbox.refusals import RefusedMessage
from ...outbox.sender import Sender
from ...outbox.spool import StoredMessage
from ...protocol.shell import because_blocked
from ..async_channel import Channel
from ..async_connection import Connection
from ..shells import Shell
from ..undo import result_of
from .loop_host import LoopHost, LoopPublisher
from .thread import OutboxThread

logger = logging.getLogger(__name__)
CONFIRM_TIMEOUT = 5.0
"""Seconds that a publish without a `timeout` waits for the confirm of a stored message."""
THREAD_TIMEOUT = 1.0
"""The minimum time for the thread to report that no confirm is outstanding, in seconds."""
Outcome: TypeAlias = Future[Exception | None]
"""The result of a publish or flush. Either the loop cancels it or the thread completes it, so an
error goes to the waiting task or stays in the buffer, but never both.
"""


@dataclass(slots=True)
class _PublishWaiter(Waiter):
    """Completes a publish from the thread."""

    outcome: Outcome
    publisher: LoopPublisher

    def claim(self, error: Exception) -> bool:
        is_handled = isinstance(error, MessageReturned) and self.publisher._has_return_callbacks
        needs_confirms = isinstance(error, MessageNacked | MessageReturned) and not is_handled
        return (self.publisher.channel._confirming or not needs_confirms) and self._is_awaited()

    def finish(self, error: Exception | None) -> None:
        if self._is_awaited():
            self.outcome.set_result(error)

    def _is_awaited(self) -> bool:
        outcome = self.outcome
        return outcome.running() or (not outcome.done() and outcome.set_running_or_notify_cancel())


class AsyncBuffer(Intake):
    """The unconfirmed publishes of an asyncio connection."""

    _thread: OutboxThread

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection._settings.buffer)
        self._host = LoopHost(connection, self._on_answer, self._on_stalled)
        self._storing = 0
        """The number of publishes that the thread has not stored yet."""
        self._confirm_waits: set[Outcome] = set()
        self._flushes: set[Outcome] = set()
        self._is_stalled = True
        """Whether the broker is unreachable, blocking or silent, so that publishes do not wait."""

    def __len__(self) -> int:
        """Return the number of stored messages, including the refused ones."""
        thread = self._thread
        return len(thread.sender.store) if thread.final_count is None else thread.final_count

    @property
    def refused(self) -> list[RefusedMessage]:
        """The messages in the outbox that the broker rejects or cannot route, with the reasons."""
        return [] if self._host.closed else self._thread.sender.outcomes.refusals.in_publish_order()

    async def discard(self, refused: RefusedMessage) -> None:
        """Delete a message listed in `refused` from the outbox."""
        self._raise_if_closed()
        await result_of(self._submit(partial(self._thread.sender.outcomes.remove, refused.key)))

    def _submit(self, job: Callable[[], None]) -> asyncio.Future[None]:
        self._host.copy_topology()
        return asyncio.wrap_future(self._thread.submit(job))

    def _raise_if_closed(self) -> None:
        if self._host.closed:
            raise ConnectionLost("the connection is closed")

    @property
    def _expects_confirms(self) -> bool:
        return self._storing > 0 or self._thread.sender.expects_confirms

    # -- Events

    def _on_connected(self, shell: Shell[ChannelIO]) -> None:
        self._host.shell, self._is_stalled = shell, False
        self._thread.wake()

    def _on_answer(self) -> None:
        self._is_stalled = not self._host.connected
        self._thread.wake()

    def _on_stalled(self) -> None:
        self._is_stalled = True
        for each in self._confirm_waits:
            each.cancel()

    # -- Publishing

    async def _publish(
        self, channel: Channel, message: StoredMessage, seconds: float | None
    ) -> None:
        """Store a message and, while the broker is responding, wait for its confirm."""
        publisher, outcome = LoopPublisher(channel), Outcome()
        if self._is_stalled:
            outcome.cancel()
        stored = self._submit(partial(self._store, message, publisher, outcome, seconds))
        self._storing += 1
        stored.add_done_callback(self._on_stored)
        self._confirm_waits.add(outcome)
        try:
            await result_of(stored)
            if not await _wait(outcome, seconds or CONFIRM_TIMEOUT) and not self._is_stalled:
                self._on_stalled()
        except asyncio.CancelledError:
            stored.add_done_callback(lambda each: _log_unawaited(each.exception()))
            if not outcome.cancel():
                outcome.add_done_callback(lambda each: _log_unawaited(each.result()))
            raise
        finally:
            self._confirm_waits.remove(outcome)
        if outcome.cancelled() and not self._thread.sender.store.is_durable:
            self._raise_if_closed()  # closing discards the messages in memory
        error = None if outcome.cancelled() else outcome.result()
        if error and not (isinstance(error, MessageReturned) and publisher.notify(error)):
            raise error

    def _on_stored(self, _stored: object) -> None:
        self._storing -= 1

    def _store(
        self,
        message: StoredMessage,
        publisher: LoopPublisher,
        outcome: Outcome,
        seconds: float | None,
    ) -> None:
        """Store and send a message, in the thread."""
        sender = self._thread.sender
        if self._is_full(sender.store, len(message.body)):
            self._thread.step()  # a burst of publishes can arrive before the channel is open
        key = self._add(sender, message, publisher, seconds)
        if not outcome.done():
            sender.outcomes.set_waiter(key, _PublishWaiter(outcome, publisher))
        try:
            if not sender.send(key, message):
                self._thread.wake()
        except Exception:  # a publish that raises must not be sent later
            sender.outcomes.remove(key)
            raise

    async def _wait_for_earlier(self) -> bool:
        """Wait for the confirms of the earlier publishes. Return `False` if the broker stalls."""
        if not self._expects_confirms:
            return True
        if self._is_stalled:
            return False
        outcome = Outcome()
        self._submit(partial(self._thread.when_sent, outcome))
        self._confirm_waits.add(outcome)
        try:
            await _wait(outcome, None)
        finally:
            outcome.cancel()
            self._confirm_waits.remove(outcome)
        if outcome.cancelled():
            return False
        if error := outcome.result():
            raise error
        return True

    async def _flush(self, seconds: float | None) -> None:
        """Wait until all messages are confirmed or refused, and raise the oldest failure."""
        self._raise_if_closed()
        outcome, limit = Outcome(), seconds
        if limit is not None and not self._expects_confirms:
            limit = max(limit, THREAD_TIMEOUT)
        self._submit(partial(self._thread.when_flushed, outcome))
        self._flushes.add(outcome)
        try:
            await _wait(outcome, limit)
        finally:
            outcome.cancel()
            self._flushes.remove(outcome)
        if outcome.cancelled():
            self._raise_if_closed()
            count = len(self) + self._storing
            shell = self._host.shell
            cause = because_blocked(None if shell.closed else shell.blocked)
            raise TimeoutError(
                f"{count} messages were not confirmed within {seconds} seconds{cause}"
            )
        if error := outcome.result():
            raise error

    # -- Opening and closing

    async def _open(self) -> None:
        """Open the store. If the calling task is cancelled, the store is closed again."""
        host = self._host
        self._thread = thread = OutboxThread(host)
        opening = partial(thread.open, lambda: Sender(host, host, self._open_store(), self.clock))
        try:
            await self._submit(opening)
        except BaseException:
            thread.submit(thread.stop)
            raise

    async def _close(self) -> None:
        """Store the pending publishes and release the store. The shell must be closed."""
        self._host.closed = True
        for each in self._confirm_waits | self._flushes:
            each.cancel()
        await result_of(self._submit(self._thread.stop))


async def _wait(outcome: Outcome, seconds: float | None) -> bool:
    """Wait until an outcome is done. After `seconds`, cancel it and return `False`."""
    if outcome.done():
        return True
    waiting = [asyncio.wrap_future(outcome)]
    await asyncio.wait(waiting, timeout=seconds)
    if outcome.done():
        return True
    if outcome.cancel():
        return False
    await asyncio.wait(waiting)  # the thread is completing it
    return True


def _log_unawaited(error: BaseException | None) -> None:
    if error is not None:
        logger.warning("a publish failed after its task was cancelled: %s", error)
