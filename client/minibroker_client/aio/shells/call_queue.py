"""The queue of calls that the threaded shell makes on a backend's blocking driver.

The thread takes all queued calls at once, so that consecutive publishes and acks, or consecutive
`basic.get` calls, can share one request to the backend.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from operator import attrgetter
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, NamedTuple

from minibroker.common.green import new_queue

from ...backends.core.batched_gets import BatchedGets

if TYPE_CHECKING:
    from ...backends.core.connection import BackendConnection

CALL = "call"
"""The kind of a call that is never batched."""
SEND = "send"
"""The kind of a publish, ack, nack or reject. Consecutive ones are sent as one batch."""
GET = "get"
"""The kind of a `basic.get`. Consecutive ones share one request."""
LINGER = 0.02
"""Seconds for which the thread waits for the next call. Returning to its executor in between would
cost as much as a publish to Redis.
"""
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
        self._waiting: SimpleQueue[Call] = new_queue()
        self._serving = threading.Lock()
        """Held from submitting `_serve` until it returns, so that the calls stay in order."""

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
        self._waiting.put(call)
        if self._serving.acquire(blocking=False):
            try:
                self._submit(partial(self._serve, LINGER))
            except RuntimeError:  # Python ends an executor's thread before it runs exit handlers
                self._serve(0)

    # -- On the thread

    def _serve(self, linger: float) -> None:
        while True:
            try:
                while calls := self._take(0 if self._backend.closed else linger):
                    self._run_in_batches(calls)
            finally:
                self._serving.release()
            if self._waiting.empty() or not self._serving.acquire(blocking=False):
                return

    def _take(self, timeout: float) -> list[Call]:
        try:
            calls = [self._waiting.get(timeout=timeout)]
        except Empty:
            return []
        return calls + [self._waiting.get() for _ in range(self._waiting.qsize())]

    def _run_in_batches(self, calls: list[Call]) -> None:
        for kind, group in groupby(calls, attrgetter("kind")):
            batch = [each for each in group if each.future is None or not each.future.cancelled()]
            if kind == SEND:
                self._report(self._send(batch))
            elif kind == GET:
                with BatchedGets(self._backend.writes, [each.queue for each in batch]):
                    self._report([_run(each) for each in batch])
            else:
                for each in batch:
                    self._report([_run(each)])

    def _send(self, batch: Sequence[Call]) -> list[Outcome]:
        """Run calls that buffer their output until the last of them sends it."""
        backend, outcomes = self._backend, list[Outcome]()
        try:
            for each in batch:
                backend.more_follows = each is not batch[-1]
                outcomes.append(_run(each))
        finally:
            backend.more_follows = None
        if backend.writes.has_pending and any(error is not None for _, _, error in outcomes):
            backend.renewer.flush_soon()  # the last call failed before it sent the batch
        return outcomes

    def _report(self, outcomes: list[Outcome]) -> None:
        """Wake the event loop. This comes last, because the loop must then wait for the GIL."""
        self._backend.fetcher.notify_credit()  # a call may have acked, or added a consumer
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._complete, outcomes)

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


def _run(call: Call) -> Outcome:
    try:
        return call.future, call.function(), None
    except Exception as error:  # noqa: BLE001 -- raised to the caller
        return call.future, None, error
