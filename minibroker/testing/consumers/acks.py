"""Lets a consumer crash inside its client's ack call, before the code that follows the ack.

An ack has no reply, so the handler would otherwise continue before the broker could apply a fault.
While a crash is expected, the ack call therefore waits until the broker has processed the ack, and
raises an exception if a fault has crashed the consumer. With a client whose ack method
`libraries` does not list, the handler continues, and the consumer ends when it reconnects.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable, Generator
from functools import partial, wraps
from typing import Any

from ..libraries import ack_methods
from ..patches.installer import Function, install
from ..patches.origins import current_owner
from ..waiting.deadline import Deadline
from ..waiting.threads import running_loop
from .run import ConsumerRun

ACK_TIMEOUT = 2.0
"""Seconds to wait for an ack. A client may not send it before its handler returns."""
POLL_INTERVAL = 0.0005


def patch_acks(holder: object) -> None:
    """Wrap the ack methods of the imported clients, until `holder` is released."""
    install(holder, [(kind, method, _wrap_ack) for kind, method in ack_methods()])


class _PendingAck:
    """An ack that the client has started to send."""

    def __init__(self, run: ConsumerRun) -> None:
        self._run = run
        self._number = max(run.acks_sent, run.acks_received) + 1
        self._deadline = Deadline(ACK_TIMEOUT)
        self.sending: Awaitable[object] | None = None

    def count(self) -> None:
        self._run.acks_sent = max(self._run.acks_sent, self._number)

    def is_processed(self) -> bool:
        """Return whether to stop waiting. Raises an exception after a crash."""
        run = self._run
        if not self._deadline.remaining:
            run.waits_for_acks = False
        done = run.acks_received >= self._number or not run.waits_for_acks
        done = done or not run.consumer.expects_crash
        if run.crashed:  # checked last, because the fault may fire at any time
            raise run.crash_error()
        return done

    async def _wait(self) -> None:
        if self.sending is not None:
            await self.sending
        while not self.is_processed():  # noqa: ASYNC110 -- the broker is in another thread
            await asyncio.sleep(POLL_INTERVAL)

    def __await__(self) -> Generator[Any, None, None]:
        return self._wait().__await__()


def _wrap_ack(real: Function) -> Function:
    @wraps(real)
    def ack(*arguments: Any, **options: Any) -> Any:
        run = current_owner()
        if not isinstance(run, ConsumerRun) or not (run.consumer.expects_crash or run.crashed):
            return real(*arguments, **options)
        thread = threading.current_thread()
        run.acking.add(thread)
        run.has_wrapped_ack = True
        try:
            return _ack_and_wait(run, partial(real, *arguments, **options))
        finally:
            run.acking.discard(thread)

    return ack


def _ack_and_wait(run: ConsumerRun, send: Callable[[], Any]) -> Any:
    pending = _PendingAck(run)
    try:
        result = send()
    except Exception:
        if run.crashed:
            raise run.crash_error() from None
        raise
    if inspect.isawaitable(result):
        pending.count()
        pending.sending = result
        # Only a coroutine must be awaited; for other results, awaiting stays optional.
        return pending._wait() if inspect.iscoroutine(result) else pending
    if running_loop() is None:  # a loop would send the ack only after this call
        pending.count()
        while not pending.is_processed():
            pending._deadline.pause(POLL_INTERVAL)
    return result
