"""The settings and the handler registry that the blocking and the asyncio worker share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from datetime import tzinfo
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from math import inf
from typing import Any, Unpack

from minibroker.common.signatures import signature_of

from ...compression import get_encoder
from ...queue import Queue
from ..common import MAX_PREFETCH, stop_parent
from ..execution.executor import Executor
from ..execution.local import LocalExecutor
from ..handlers.failures import ErrorRules
from ..handlers.handler import (
    NO_GENERATORS,
    Delay,
    Handler,
    parse_backoff,
    parse_error_classes,
    parse_keep,
    parse_schedule,
    parse_timeout,
)
from ..messages.models import model_of
from ..sessions.destination import ConnectionOptions, Url, check_names, memory_broker_name
from ..sessions.session import Sessions
from ..stopping import signals
from .lifecycle import WorkerRun
from .runner import JobRunner
from .slots import Limits


class _Default(int):
    """A default value that can be distinguished from the same number in an argument."""


ONE_PER_PROCESS, DEFAULT_WAIT = _Default(1), _Default(30)


class BaseWorker:
    """The settings and handlers of a worker."""

    def __init__(  # noqa: PLR0913 -- keyword-only options
        self,
        url: Url,
        *,
        concurrency: int = ONE_PER_PROCESS,
        stop_timeout: float = 25,
        processes: int | None = None,
        initializer: Callable[[], object] | None = None,
        max_jobs_per_child: int | None = None,
        prefetch: int = 0,
        max_wait: Delay | None = DEFAULT_WAIT,
        **connection_options: Unpack[ConnectionOptions],
    ) -> None:
        check_names(self, BaseWorker.__init__, connection_options)
        _check_processes(processes, concurrency, initializer)
        _check_limit("max_jobs_per_child", max_jobs_per_child)
        if max_jobs_per_child is not None and processes is None:
            raise ValueError(
                "max_jobs_per_child replaces child processes, so it requires processes=N"
            )
        if concurrency is ONE_PER_PROCESS:
            concurrency = processes or 1
        if type(concurrency) is not int or not 1 <= concurrency <= MAX_PREFETCH:
            raise ValueError(
                f"concurrency must be an integer from 1 to {MAX_PREFETCH}, got {concurrency!r}"
            )
        if type(prefetch) is not int or not 0 <= prefetch <= MAX_PREFETCH:
            raise ValueError(
                f"prefetch must be an integer from 0 to {MAX_PREFETCH}, got {prefetch!r}"
            )
        if not stop_timeout >= 0:
            raise ValueError(f"stop_timeout must be 0 or more seconds, got {stop_timeout!r}")
        self.url = url
        """The broker to connect to. A test can replace it before it starts the worker."""
        self._stop_timeout = stop_timeout
        self._processes, self._initializer = processes, initializer
        self._max_jobs_per_child = max_jobs_per_child
        seconds = parse_timeout("max_wait", max_wait) or inf
        self._limits = Limits(concurrency, prefetch, seconds, max_wait is DEFAULT_WAIT)
        self._options = connection_options
        self._handlers: dict[str, Handler] = {}
        self._run: WorkerRun | None = None

    @property
    def running(self) -> bool:
        """Whether the worker has been started and has not stopped. It may be reconnecting."""
        return self._run is not None and not self._run.finished

    @property
    def healthy(self) -> bool:
        """Whether the worker is consuming from all of its queues and can run handlers.

        It is false while the worker is starting, disconnected, stopping or stopped, while its event
        loop is not running, and while handlers that have exceeded their time limit prevent further
        jobs. Any thread may read it.
        """
        return self._run is not None and self._run.healthy

    def handler[Function: Callable[[Any], Any]](  # noqa: PLR0913 -- keyword-only options
        self,
        queue: str | Queue,
        *,
        retries: int | None = 0,
        backoff: Delay | Iterable[Delay] = (1, 10, 60),
        pass_message: bool = False,
        timeout: Delay | None = None,
        concurrency: int | None = None,
        max_crashes: int | None = 3,
        body_type: Any = None,
        raises: type[Exception] | Iterable[type[Exception]] = (),
        compression: str | None = None,
        keep: Delay | None = None,
        schedule: str | Delay | None = None,
        timezone: str | tzinfo | None = None,
        batch: int | None = None,
        batch_wait: Delay = 0.01,
    ) -> Callable[[Function], Function]:
        """Create a decorator that registers a function for the messages of a queue.

        The function receives the decoded body. Its result is sent back if the message has
        `reply_to`. A plain function runs on a thread, and a coroutine function in the event loop.

        Args:
            queue: The name of a queue, which is created as a durable queue if it does not exist, or
                a `minibroker_client.Queue`, which is declared with its arguments and bindings.
            retries: How often to retry a failed message before it is moved to `<queue>.dead`.
                `None` sets no limit.
            backoff: The delay before each retry, in seconds or as a `timedelta`. The last delay is
                repeated for any further retries. There can be up to 100 delays.
            pass_message: Pass the `aio.IncomingMessage` instead of its decoded body. The worker
                still acks the message. After `message.requeue()`, it sends no reply and schedules
                no retry. Changes to the message do not affect its retry or dead letter. A child
                process gets a copy, which it can settle, but whose channel it cannot use.
            timeout: The time limit of one attempt, in seconds or as a `timedelta`. The attempt then
                fails with `TimeLimitExceeded`. A coroutine is cancelled and a child process is
                killed, with its process group except on Windows. A thread continues, but its result
                is ignored, as is that of a coroutine that has not ended after one second.
            concurrency: The maximum number of this handler's calls that run at once, within the
                worker's `concurrency`. With `batch`, the default is 1.
            max_crashes: How many runs of a redelivered message may end with the death of the whole
                worker or a lost lease before the message is dead-lettered. `None` sets no limit.
            body_type: A dataclass, msgspec struct or Pydantic model to convert the body to. An
                invalid body is dead-lettered. With `pass_message`, the value is `message.payload`.
                Containers and unions work too, but a union of dataclasses requires Pydantic.
                A dataclass is validated strictly, so `"1"` is not an `int`.
            raises: The exception classes that are an ordinary answer to a call, including their
                subclasses. The caller receives the error, which is not retried, logged or
                dead-lettered. For a message without `reply_to`, it is a failure like any other.
            compression: The codec for replies and results. By default, the reply to a `JobClient`
                is compressed like its request.
            keep: How long a finished job stays in the state `"done"`, with its result, in seconds
                or as a `timedelta`. The function may then call `progress`, and `JobClient.cancel`
                also cancels a running job. Requires MiniBroker or PostgreSQL.
            schedule: A cron expression, or an interval in seconds or as a `timedelta`. The function
                is called with each due time, once for all workers. Downtime results in one late
                run, and runs never overlap. Requires MiniBroker or PostgreSQL.
            timezone: The schedule's time zone, such as `"Europe/Berlin"`. The default is UTC.
            batch: Pass a list of up to this many bodies, which takes one of the worker's slots. The
                function returns `None`, or a list with a result or an exception for each. If it
                raises, it is called again with each half, until only the guilty jobs fail.
            batch_wait: How long an incomplete batch waits for more jobs, in seconds or as a
                `timedelta`.

        Returns:
            A decorator that returns its function unchanged.

        Raises:
            ValueError: An argument is invalid, or the queue already has a handler.
            TypeError: The function cannot be a handler.
            RuntimeError: The worker is running.
        """
        name, definition = (queue.name, queue) if isinstance(queue, Queue) else (queue, None)
        if not name or not isinstance(name, str):
            raise ValueError(
                f'a handler requires a queue name, as in @worker.handler("orders"), got {queue!r}'
            )
        if retries is not None and (type(retries) is not int or retries < 0):
            raise ValueError(
                f"retries must be an integer of 0 or more, or None for no limit, got {retries!r}"
            )
        delays = parse_backoff(backoff, retries)
        seconds, expected = parse_timeout("timeout", timeout), parse_error_classes(raises)
        if compression is not None:
            get_encoder(compression)
        _check_limit("max_crashes", max_crashes)
        _check_limit("concurrency", concurrency)
        _check_batch(batch, self._processes)
        model, wait = model_of(body_type), parse_timeout("batch_wait", batch_wait or None) or 0
        lifetime, timetable = parse_keep(keep), parse_schedule(schedule, timezone, model)
        slots = self._limits.concurrency
        if concurrency is not None and concurrency > slots:
            raise ValueError(
                f"the handler's concurrency of {concurrency} exceeds the worker's, which is "
                f"{slots}: raise the worker's limit"
            )

        def register(function: Function) -> Function:
            if self.running:
                raise RuntimeError("register all handlers before you start the worker")
            if name in self._handlers:
                raise ValueError(f"queue {name!r} already has a handler")
            _check_signature(function)
            self._handlers[name] = Handler(
                function=function,
                is_async=iscoroutinefunction(function),
                pass_message=pass_message,
                queue=name,
                definition=definition,
                retries=retries,
                delays=delays,
                timeout=seconds,
                concurrency=concurrency or (1 if batch else slots),
                max_crashes=max_crashes,
                model=model,
                errors=ErrorRules(expected),
                compression=compression,
                keep=lifetime,
                schedule=timetable,
                batch=batch or 0,
                batch_wait=wait if batch else 0,
            )
            return function

        return register

    def _stop_from_child(self, timeout: float | None) -> None:
        """Stop the running worker, if this is its copy in a child process."""
        if self._run is None and (stop := stop_parent.get()) is not None:
            stop(timeout)

    def _new_run(self, get_loop: Callable[[], asyncio.AbstractEventLoop]) -> WorkerRun:
        if self.running:
            raise RuntimeError("the worker is already running")
        if not self._handlers:
            raise RuntimeError('the worker has no handlers: add one with @worker.handler("queue")')
        sessions = Sessions(self.url, self._options)
        pool, loop = self._process_pool(sessions), get_loop()
        executor = pool or LocalExecutor(loop, self._handlers.values(), self._limits.concurrency)
        jobs = JobRunner(loop, self._limits, executor, sessions)
        run = WorkerRun(sessions, self._handlers.values(), jobs, self._stop_timeout)
        executor.on_stop = run.request_stop
        return run

    def _register(self, run: WorkerRun) -> WorkerRun:
        self._run = run
        signals.register(run)
        return run

    def _process_pool(self, sessions: Sessions) -> Executor | None:
        if self._processes is None:
            return None
        from ..execution.processes import ProcessExecutor  # noqa: PLC0415 -- slow to import

        return ProcessExecutor(
            self._handlers.values(), self._processes, self._initializer, self._max_jobs_per_child,
            memory_broker_name(sessions.first_url),
        )  # fmt: skip


def _check_limit(name: str, value: int | None) -> None:
    if value is not None and (type(value) is not int or value < 1):
        raise ValueError(f"{name} must be an integer of 1 or more, or None, got {value!r}")


def _check_batch(batch: int | None, processes: int | None) -> None:
    if batch is not None and (type(batch) is not int or not 1 <= batch <= MAX_PREFETCH):
        raise ValueError(f"batch must be an integer from 1 to {MAX_PREFETCH}, got {batch!r}")
    if batch is not None and processes is not None:
        raise ValueError("a batch cannot run in a child process: use a worker without processes=")


def _check_processes(processes: int | None, concurrency: int, initializer: object) -> None:
    _check_limit("processes", processes)
    if processes is not None and concurrency is not ONE_PER_PROCESS and concurrency != processes:
        raise ValueError(
            f"each process runs one handler at a time, so concurrency={concurrency!r} conflicts "
            f"with processes={processes}: omit concurrency"
        )
    if initializer is not None and processes is None:
        raise ValueError("the initializer runs in child processes, so it requires processes=N")
    if initializer is not None and not callable(initializer):
        raise ValueError(f"initializer must be a function without arguments, got {initializer!r}")


def _check_signature(function: Callable[..., Any]) -> None:
    """Reject a function that would fail for every message, such as a Kombu callback."""
    if isgeneratorfunction(function) or isasyncgenfunction(function):
        raise TypeError(NO_GENERATORS)
    try:
        signature_of(function, follow_wrapped=False).bind(None)
    except ValueError:  # some built-in functions have no signature
        pass
    except TypeError as error:
        raise TypeError(
            "a handler must take one argument: the body, or the message with pass_message=True "
            f"({error})"
        ) from None
