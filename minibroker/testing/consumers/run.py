"""One run of a background consumer: its thread, its exceptions, and its end by a crash.

A consumer crashes inside its client's ack call, before the code that follows the ack.
An ack has no reply, so the handler would otherwise continue before the broker could apply a fault.
While a crash is expected, the ack call therefore waits until the broker has processed the ack, and
raises an exception if a fault has crashed the consumer. With a client whose ack method
`libraries` does not list, the handler continues, and the consumer ends when it reconnects.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial, wraps
from typing import Any

from ..faults import Faults
from ..libraries import ACKS, imported_methods
from ..patches.addresses import patch_sockets
from ..patches.installer import Function, install
from ..patches.origins import (
    ConsumerCrashed,
    Origin,
    current_owner,
    set_thread_origin,
    track_origins,
)
from ..waiting.deadline import Deadline
from ..waiting.threads import running_loop
from .errors import (
    comes_from_client,
    is_connection_error,
    is_internal,
    watch_callback_logs,
)
from .handoffs import Handoffs
from .signals import ignore_signal_handlers

type ErrorTypes = type[BaseException] | tuple[type[BaseException], ...]
CANCEL_ROUNDS, CANCEL_TIMEOUT = 10, 0.1
"""The number of attempts to end the tasks of a crashed coroutine, and the seconds for each."""
UNHANDLED_NOTE = (
    "A callback, task or thread of consumer {!r} did not handle this exception. If that is "
    "intended, pass expected_errors={} when you start the consumer."
)
ACK_TIMEOUT = 2.0
"""Seconds to wait for an ack. A client may not send it before its handler returns."""
ACK_POLL_INTERVAL = 0.0005


@dataclass(slots=True, eq=False)
class ConsumerState:
    """The state that all runs of one background consumer share. It also holds their patches."""

    name: str
    site: str
    faults: Faults | None
    expected_errors: ErrorTypes
    on_exit: Callable[[BaseException | None], None]
    crash: Callable[[], None]
    is_alive: Callable[[], bool]
    test_thread: threading.Thread = field(default_factory=threading.current_thread)
    is_stopping: bool = False
    unhandled: list[BaseException] = field(default_factory=list)
    """The first exception that a callback, task or thread did not handle, if any."""

    @property
    def is_disrupted(self) -> bool:
        """Whether the test may have closed the consumer's connections."""
        return self.is_stopping or (self.faults is not None and self.faults.count > 0)

    @property
    def expects_crash(self) -> bool:
        """Whether a fault may crash the consumer at an ack."""
        return self.faults is not None and self.faults._has_action("ack", "crash_consumer")


class ConsumerRun:
    """A call of a consumer's function in a thread. Implements `origins.Owner`. Thread-safe."""

    def __init__(self, consumer: ConsumerState, function: Callable[[], object]) -> None:
        self.consumer = consumer
        self.crashed = self.is_forced_to_exit = False
        self._stop_deadline: Deadline | None = None
        faults = consumer.faults
        self._handoffs = None if faults is None else Handoffs(self, faults)
        self.exit_error: BaseException | None = None
        self.acking: set[threading.Thread] = set()
        """The threads that are inside a wrapped ack call."""
        self.has_wrapped_ack = False
        self.acks_sent = self.acks_received = 0
        """The acks of the client and of the broker, counted while a crash is expected."""
        self.waits_for_acks = True
        """Whether the client's ack call waits for the broker; see `patch_acks`."""
        self._failed_tasks: list[tuple[Any, bool]] = []
        """The futures that have failed, each with whether the consumer was disrupted by then."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[object] | None = None
        track_origins(consumer)
        watch_callback_logs(consumer)
        ignore_signal_handlers(consumer)
        self.thread = threading.Thread(
            target=self._run, args=(function,), name=f"consumer {consumer.name}", daemon=True
        )

    def _run(self, function: Callable[[], object]) -> None:
        raised: BaseException | None = None
        set_thread_origin(Origin(self, False, self.consumer.site))
        try:
            outcome = function()
            if inspect.iscoroutine(outcome):
                asyncio.run(self._run_coroutine(outcome))
        except BaseException as error:  # noqa: BLE001 -- `stop` re-raises it in the test's thread
            raised = error
        if not self.crashed:
            self.exit_error = None if self.is_stopped else raised
            self.consumer.on_exit(raised)

    async def _run_coroutine(self, work: Coroutine[Any, Any, object]) -> None:
        self._task, self._loop = asyncio.current_task(), asyncio.get_running_loop()
        try:
            await work
        finally:
            if self.crashed:
                await cancel_other_tasks()
                await _abort_transports()

    @property
    def is_cancellable(self) -> bool:
        """Whether the run is a coroutine, which a crash cancels without `ConsumerCrashed`."""
        return self._task is not None

    def crash_error(self) -> BaseException:
        """Return the exception that ends the calling code after a crash."""
        in_own_loop = self.is_cancellable and threading.current_thread() is self.thread
        return asyncio.CancelledError() if in_own_loop else ConsumerCrashed()

    def cancel(self) -> bool:
        """Cancel the coroutine. Return False if the consumer is not a coroutine."""
        loop, task = self._loop, self._task
        if loop is None or task is None:
            return False
        if not task.cancelling():
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(task.cancel)
        return True

    # -- stopping

    @property
    def is_stopped(self) -> bool:
        """Whether the test has stopped the consumer."""
        return self.consumer.is_stopping

    def limit_sleeps(self, deadline: Deadline) -> None:
        """End the run at a `time.sleep` that would outlast the deadline of its stop."""
        self._stop_deadline = deadline
        install(self.consumer, [(time, "sleep", _wrap_sleep)])

    def force_exit(self) -> None:
        """End the run at its next attempt to connect or to sleep."""
        patch_sockets(self.consumer)
        self.collect_task_errors()
        self.crashed = self.is_forced_to_exit = True

    def before_sleep(self, seconds: float) -> None:
        """Raise `ConsumerCrashed` if the run's own thread must exit instead of sleeping."""
        deadline = self._stop_deadline
        if deadline is None or threading.current_thread() is not self.thread:
            return
        if self.is_forced_to_exit or seconds >= deadline.remaining:
            self.force_exit()
            raise ConsumerCrashed

    # -- exceptions

    def on_error(self, error: BaseException) -> None:
        """Record an exception that a callback or thread did not handle."""
        self._record(error, self.consumer.is_disrupted)

    def expects(self, error: BaseException) -> bool:
        """Return whether a handler of the consumer may raise this exception now."""
        return self._is_expected(error, self.consumer.is_disrupted)

    def _record(self, error: BaseException, is_disrupted: bool) -> None:
        if not self.consumer.unhandled and not self._is_expected(error, is_disrupted):
            error.add_note(UNHANDLED_NOTE.format(self.consumer.name, type(error).__name__))
            self.consumer.unhandled.append(error)

    def _is_expected(self, error: BaseException, is_disrupted: bool) -> bool:
        """After a fault or a stop, a client's own errors are expected too."""
        if self.crashed or isinstance(error, asyncio.CancelledError | SystemExit):
            return True
        if is_connection_error(error) and is_internal(error):
            return True
        if is_disrupted and comes_from_client(error):
            return True
        return isinstance(error, self.consumer.expected_errors)

    def watch_future(self, future: Any) -> None:
        """Record the exception of a task or future, unless other code retrieves it."""
        if type(future) is concurrent.futures.Future:
            future.__class__ = _ObservedFuture
        future.add_done_callback(self._on_done)

    def _on_done(self, future: Any) -> None:
        if not _is_unretrieved(future):
            return
        if self.crashed:
            future.exception()  # asyncio would otherwise log the crash
        else:  # other code may still retrieve the exception
            self._failed_tasks.append((future, self.consumer.is_disrupted))

    def collect_task_errors(self) -> None:
        """Record the exceptions of the tasks that no code has awaited."""
        while self._failed_tasks:
            task, was_disrupted = self._failed_tasks.pop(0)
            if _is_unretrieved(task) and (error := task.exception()) is not None:
                self._record(error, was_disrupted)

    # -- crashes

    @property
    def has_ended(self) -> bool:
        """Whether the consumer has exited and will not be started again."""
        return not self.consumer.is_alive()

    @property
    def handoffs(self) -> Handoffs | None:
        """The work that a crash must end, unless no crash is expected or in progress."""
        return self._handoffs if self.crashed or self.consumer.expects_crash else None

    def on_acks(self, count: int) -> None:
        """Record that the broker has processed this many acks from the run."""
        self.acks_received += count
        if self._handoffs is not None:
            self._handoffs.release()

    def crash(self) -> None:
        """End the run, and start the consumer again. Does not block."""
        if self._handoffs is not None:
            unrelated = {self.thread, self.consumer.test_thread, *self.acking}
            self._handoffs.discard(self.has_wrapped_ack, unrelated)
        self.consumer.crash()


def checked_error_types(*given: Any) -> tuple[type[BaseException], ...]:
    """Return the classes in values of `expected_errors`. Raises TypeError for anything else."""
    kinds = [it for each in given for it in (each if isinstance(each, tuple | list) else [each])]
    for each in kinds:
        if not (isinstance(each, type) and issubclass(each, BaseException)):
            raise TypeError(f"expected_errors takes exception classes, not {each!r}")
    return tuple(kinds)


def _wrap_sleep(real: Function) -> Function:
    @wraps(real)
    def sleep(seconds: float) -> None:
        if isinstance(run := current_owner(), ConsumerRun):
            run.before_sleep(seconds)
        real(seconds)

    return sleep


async def cancel_other_tasks() -> None:
    """Cancel the loop's other tasks, and the tasks that those start when they are cancelled."""
    for _ in range(CANCEL_ROUNDS):
        if not (tasks := asyncio.all_tasks() - {asyncio.current_task()}):
            return
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=CANCEL_TIMEOUT)


async def _abort_transports() -> None:
    """Close the loop's sockets, as the end of a process would. asyncio has no public list."""
    for transport in list(getattr(asyncio.get_running_loop(), "_transports", {}).values()):
        transport.abort()
    await asyncio.sleep(0)


class _ObservedFuture(concurrent.futures.Future[Any]):
    """The future of a thread pool, which notes whether its outcome was retrieved."""

    is_retrieved = False

    def result(self, timeout: float | None = None) -> Any:
        try:
            return super().result(timeout)
        finally:
            self.is_retrieved = self.done()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        try:
            return super().exception(timeout)
        finally:
            self.is_retrieved = self.done()

    def _get_snapshot(self) -> Any:
        """Note that asyncio is passing the outcome on, which it does this way from Python 3.15."""
        self.is_retrieved = self.done()
        return super()._get_snapshot()  # type: ignore[misc]  # private


def _is_unretrieved(future: Any) -> bool:
    """Return whether a finished future has an exception that no code has retrieved."""
    if isinstance(future, _ObservedFuture):
        return not future.is_retrieved and future._exception is not None
    return bool(getattr(future, "_log_traceback", False))  # asyncio's own flag


def patch_acks(holder: object) -> None:
    """Wrap the ack methods of the imported clients, until `holder` is released."""
    install(holder, [(kind, method, _wrap_ack) for kind, method in imported_methods(ACKS)])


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
            await asyncio.sleep(ACK_POLL_INTERVAL)

    def __await__(self) -> Generator[Any]:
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
            pending._deadline.pause(ACK_POLL_INTERVAL)
    return result
