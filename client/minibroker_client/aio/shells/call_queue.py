"""The queue of calls that the threaded shell makes on a backend's blocking driver.

The thread takes all queued calls at once, so that consecutive publishes and acks, or consecutive
`basic.get` calls, can share one request to the backend.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from ...backends.core.batched_gets import BatchedGets

if TYPE_CHECKING:
    from ...backends.core.connection import BackendConnection

CALL = "call"
"""The kind of a call that is never batched."""
SEND = "send"
"""The kind of a publish, ack, nack or reject. Consecutive ones are sent as one batch."""
GET = "get"
"""The kind of a `basic.get`. Consecutive ones share one request."""
type Outcome = tuple[asyncio.Future[Any] | None, object, Exception | None]
"""A finished call's future, result and error."""


class Call(NamedTuple):
    """A call that is queued for the thread."""

    kind: str
    queue: str
    """The queue name of a `basic.get`."""
    function: Callable[[], object]
    future: asyncio.Future[Any] | None
    """Receives the result. It is `None` if the call is not awaited."""


class CallQueue:
    """The calls of one connection that are queued for its thread, in one event loop.

    Args:
        backend: The backend connection.
        submit: Runs a function on the thread.
        on_finished: Called in the event loop after each batch, with the errors of the calls that
            are not awaited.
    """

    def __init__(
        self,
        backend: BackendConnection,
        submit: Callable[[Callable[[], None]], object],
        on_finished: Callable[[list[Exception]], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._backend = backend
        self._submit = submit
        self._on_finished = on_finished
        self._waiting: list[Call] = []
        self._lock = threading.Lock()
        """Protects `_waiting`, which the thread empties."""
        self._running = threading.Lock()
        """Keeps the calls in order when the event loop takes over from the thread at exit."""

    def request[T](
        self, kind: str, function: Callable[[], T], queue: str = ""
    ) -> asyncio.Future[T]:
        """Queue a call and return its future. Cancelling the future skips a call not yet begun."""
        future: asyncio.Future[T] = self._loop.create_future()
        self._add(Call(kind, queue, function, future))
        return future

    def send_nowait(self, function: Callable[[], None]) -> None:
        """Queue an ack, nack or reject, whose result is not awaited."""
        self._add(Call(SEND, "", function, None))

    def _add(self, call: Call) -> None:
        with self._lock:
            self._waiting.append(call)
            if len(self._waiting) > 1:
                return
        try:
            self._submit(self._run_waiting)
        except RuntimeError:  # Python ends an executor's thread before it runs the exit handlers
            self._run_waiting()

    # -- On the thread

    def _run_waiting(self) -> None:
        with self._running:
            with self._lock:
                calls, self._waiting = self._waiting, []
            self._run_in_batches(calls)

    def _run_in_batches(self, calls: list[Call]) -> None:
        for kind, group in groupby(calls, attrgetter("kind")):
            batch = [each for each in group if each.future is None or not each.future.cancelled()]
            if kind == SEND:
                self._send(batch)
            elif kind == GET:
                with BatchedGets(self._backend.writes, [each.queue for each in batch]):
                    self._run(batch)
            else:
                for each in batch:
                    self._run([each])
            # A call may have settled a delivery or added a consumer.
            self._backend.fetcher.notify_credit()

    def _send(self, batch: Sequence[Call]) -> None:
        """Run calls that buffer their output until the last of them sends it."""
        backend = self._backend
        last = len(batch) - 1
        try:
            failed = self._run(batch, lambda index: setattr(backend, "more_follows", index < last))
        finally:
            backend.more_follows = None
        if failed and backend.writes.has_pending:  # the last call failed before it sent the batch
            backend.renewer.flush_soon()

    def _run(self, batch: Sequence[Call], before: Callable[[int], None] = lambda _: None) -> bool:
        """Run calls and pass their outcomes to the event loop. Returns whether any call failed."""
        outcomes: list[Outcome] = []
        for index, each in enumerate(batch):
            before(index)
            try:
                outcomes.append((each.future, each.function(), None))
            except Exception as error:  # noqa: BLE001 -- raised to the caller
                outcomes.append((each.future, None, error))
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._complete, outcomes)
        return any(error is not None for _, _, error in outcomes)

    # -- In the event loop

    def _complete(self, outcomes: list[Outcome]) -> None:
        errors: list[Exception] = []
        for future, result, error in outcomes:
            if future is None:
                if error is not None:
                    errors.append(error)
            elif future.done():  # cancelled
                continue
            elif error is None:
                future.set_result(result)
            else:
                future.set_exception(error)
        # The callers resume first, because an event may refer to the result of one of their calls.
        self._loop.call_soon(self._on_finished, errors)
