"""Starts and stops background consumers, and re-raises their exceptions in the test."""

from __future__ import annotations

import asyncio
import os
import threading
import traceback
from collections.abc import Callable, Collection, Hashable, Mapping
from functools import partial
from typing import Any, Protocol, Self

from ...common.advice import caller_location, warn_at
from ...common.green import join_thread
from ...errors import ConnectionForced
from ...model.broker_model import BrokerModel
from ...model.connection import Connection
from ...processes.addresses import Subscriptions, address_variables, subscriptions_of
from ...processes.group import Command, CommandLine
from ...processes.readiness import Readiness
from ..faults import Faults
from ..libraries import Role, callers, role_of
from ..matching import require_list
from ..patches.installer import release
from ..patches.origins import KIT_THREAD
from ..processes.supervised import ApplicationProcess, Supervisor
from ..waiting.deadline import POLL_INTERVAL, Deadline
from ..waiting.threads import current_frames
from .errors import is_connection_error
from .run import ConsumerRun, ConsumerState, ErrorTypes, checked_error_types

CRASH_EXIT_TIMEOUT = 1.5
"""Seconds for a crashed consumer's function to exit before it is called again regardless."""
TASK_EVENTS = {"CELERY_WORKER_TASK_EVENTS": "1"}
"""Makes `celery worker` report how its tasks end. It reads each option from such a variable."""
RESTART_DELAY = 0.02
"""Seconds before a supervised consumer is started again, so that a crash loop does not spin."""


class Clients(Protocol):
    """The test's view of the client connections of a broker or of one virtual host."""

    def connections(self) -> dict[Hashable, bool]:
        """Return the open connections, each mapped to whether it has a consumer."""
        ...

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Return the names in `queues` that have no consumer."""
        ...

    def close_connections(self, connections: Collection[Hashable]) -> None:
        """Close the given connections, as a broker does when it shuts down."""
        ...

    def subscriptions(self) -> Subscriptions:
        """Return the ports and the consumed queues of each TCP connection."""
        ...


class VHostClients:
    """The clients of one virtual host of a `TestBroker`.

    The virtual host is looked up by name on each call, because a restart replaces the object.
    `None` stands for all virtual hosts.
    """

    def __init__(self, model: BrokerModel, vhost: str | None) -> None:
        self._model = model
        self._vhost = vhost

    def _open_connections(self) -> list[Connection]:
        return [
            each for each in self._model.connections() if self._vhost in {None, each.vhost.name}
        ]

    def connections(self) -> dict[Hashable, bool]:
        """Return the open connections, each mapped to whether it has a consumer."""
        with self._model.lock:
            return {
                each: any(one.consumers for one in each.channels)
                for each in self._open_connections()
            }

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Return the names in `queues` that have no consumer."""
        with self._model.lock:
            channels = (one for each in self._open_connections() for one in each.channels)
            consumed = {each.queue.name for one in channels for each in one.consumers.values()}
            return [name for name in queues if name not in consumed]

    def close_connections(self, connections: Collection[Hashable]) -> None:
        """Close the given connections with 320 CONNECTION_FORCED."""
        with self._model.lock:
            ending = [each for each in self._open_connections() if each in connections]
            error = ConnectionForced("the test stopped its consumer")
            self._model.close_connections(ending, error)

    def subscriptions(self) -> Subscriptions:
        """Return the ports and the consumed queues of each TCP connection, in any virtual host."""
        return subscriptions_of(self._model)


class Consumers:
    """A context manager that runs consumers in background threads or as processes.

    Get an instance from `broker.consumers()` or the `broker_consumer` fixture, and call it to start
    a consumer. On exit it stops all consumers and re-raises their exceptions, as an exception group
    if there are several.

    Args:
        clients: Access to the broker's client connections.
        faults: The broker's faults, if it has any.
        url: Returns the broker's AMQP URL.
        expected_errors: The exception classes that all of the consumers may raise.
    """

    def __init__(
        self,
        clients: Clients,
        faults: Faults | None = None,
        url: Callable[[], str] = str,
        expected_errors: ErrorTypes = (),
    ) -> None:
        self._clients = clients
        self._faults = faults
        self._url = url
        self._expected_errors = expected_errors
        self._running: list[ConsumerThread | ApplicationProcess] = []

    def __call__(
        self,
        run: Callable[..., object],
        *arguments: Any,
        stop: Callable[[], object] | None = None,
        consumes: Collection[str] | bool = True,
        expected_errors: ErrorTypes = (),
    ) -> ConsumerThread:
        """Call `run(*arguments)` in a new thread, and return once it is consuming.

        If `run` raises before then, the exception is re-raised here.

        Args:
            run: A function or coroutine function that runs until it is stopped.
            *arguments: Positional arguments for `run`.
            stop: A function that makes `run` return. By default a coroutine is cancelled, and a
                plain function has its connections closed with reply code 320. If the function then
                reconnects, it is ended by a subclass of `SystemExit`.
            consumes: The queues that must have a consumer before this call returns. `True` waits
                for a consumer on any queue. `False` does not wait, which suits code that polls with
                `basic.get`.
            expected_errors: The exception classes that callbacks, handlers, tasks and threads of
                the consumer may raise, for example to make aio-pika reject a message. Any other
                exception that they do not handle is re-raised like one from `run`.

        Returns:
            A handle with `stop()` and `join()` methods.

        Raises:
            TimeoutError: `run` did not start consuming within the default timeout.
            RuntimeError: `run` returned before it was seen consuming.
        """
        queues = () if isinstance(consumes, bool) else require_list("consumes", consumes)
        expected = checked_error_types(expected_errors, self._expected_errors)
        started = ConsumerThread(self._clients, run, arguments, stop, self._faults, expected)
        self._running.append(started)
        if consumes:
            self._wait_until_consuming(started, queues)
        return started

    def _wait_until_consuming(self, started: ConsumerThread, queues: Collection[str]) -> None:
        deadline = Deadline(None)
        while not any(started.connections().values()) or self._clients.unconsumed(queues):
            if not started.is_alive():
                started.join()  # re-raises the consumer's exception, if any
                raise RuntimeError(
                    f"{started} exited before it was seen consuming; pass consumes=False to "
                    "skip this wait"
                )
            if not deadline.pause():
                missing = " and ".join(map(repr, self._clients.unconsumed(queues))) or "any queue"
                raise TimeoutError(
                    f"{started} did not start consuming from {missing} within "
                    f"{deadline.seconds:g} seconds; pass consumes=False if it polls with "
                    f"basic.get\n{started.format_stack()}"
                )
        started.claim_connections()

    def process(
        self,
        command: CommandLine,
        *,
        env: Mapping[str, str] | None = None,
        cwd: str | os.PathLike[str] | None = None,
        consumes: Collection[str] | bool = True,
        port: int | None = None,
        timeout: float = 30.0,
    ) -> ApplicationProcess:
        """Start an application as a process, and return once it is consuming.

        The variables `AMQP_URL`, `RABBITMQ_URL`, `RABBITMQ_HOST` and `RABBITMQ_PORT` contain the
        broker's address. If the application exits with a status other than 0, the test fails.

        Args:
            command: A program with its arguments, or a string for the shell.
            env: Environment variables in addition to those of this process.
            cwd: The working directory.
            consumes: The queues that it must consume from before this call returns. `True` waits
                for a consumer on any queue, and `False` does not wait for one.
            port: A TCP port that it must listen on before this call returns. It replaces
                `consumes=True`.
            timeout: Maximum time for the start, in seconds.

        Returns:
            A handle with `kill()`, `kill_children()`, `restart()`, `stop()` and `wait()` methods.

        Raises:
            OSError: The program cannot be started.
            RuntimeError: The application exited, or was not ready in time.
        """
        queues = () if isinstance(consumes, bool) else require_list("consumes", consumes)
        readiness = Readiness(queues, [port] if port else [], True, timeout)
        variables = {**os.environ, **address_variables(self._url()), **TASK_EVENTS, **(env or {})}
        started = ApplicationProcess(
            Command(command, variables, cwd),
            readiness if consumes or port else None,
            self._clients.subscriptions,
            Supervisor() if self._faults is None else self._faults.clients.supervisor,
        )
        self._running.append(started)
        started._start()
        return started

    def _commands(self) -> list[Command]:
        return [each._command for each in self._running if isinstance(each, ApplicationProcess)]

    def _close_in_teardown(self) -> None:
        """Stop the consumers, and raise only exceptions that pytest's teardown can handle.

        After `SystemExit` and the like, pytest would skip the remaining finalizers, and pass the
        same broker to later tests.
        """
        __tracebackhide__ = True
        ended_with = [each.error for each in self._running if isinstance(each, ConsumerThread)]
        try:
            self.__exit__()
        except (SystemExit, KeyboardInterrupt, asyncio.CancelledError, BaseExceptionGroup) as error:
            is_ctrl_c = isinstance(error, KeyboardInterrupt) and error not in ended_with
            if is_ctrl_c or isinstance(error, Exception):
                raise
            raise RuntimeError(f"a consumer ended with {error!r}") from error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        errors: list[BaseException] = []
        while self._running:
            try:
                last = self._running.pop()
                last.stop() if isinstance(last, ConsumerThread) else last._close()
            except BaseException as error:  # noqa: BLE001 -- stop the rest, then re-raise
                errors.append(error)
        if len(errors) == 1:
            raise errors[0]
        if errors:
            raise BaseExceptionGroup("several consumers failed", errors)


class ConsumerThread:
    """A consumer that runs in its own thread. Thread-safe."""

    def __init__(
        self,
        clients: Clients,
        run: Callable[..., object],
        arguments: tuple[Any, ...],
        stop: Callable[[], object] | None,
        faults: Faults | None = None,
        expected_errors: ErrorTypes = (),
    ) -> None:
        self.name = getattr(run, "__qualname__", None) or repr(run)
        names = getattr(run, "__module__", ""), getattr(run, "__qualname__", "")
        self._state = ConsumerState(
            self.name, ".".join(filter(None, names)), faults, expected_errors, self._on_exit,
            self._crash, self.is_alive,
        )  # fmt: skip
        self.error: BaseException | None = None
        """The exception that the consumer raised, until `stop` or `join` re-raises it."""
        self._clients = clients
        self._earlier_connections = set(clients.connections())
        self._own_connections: set[Hashable] | None = None
        """The consumer's connections, once `claim_connections` has identified them."""
        self._open_at_stop: set[Hashable] | None = None
        self._was_disconnected = False
        """Whether `stop` has closed a connection."""
        self._stop = stop
        self._is_abandoned = False
        self._function = partial(run, *arguments)
        self._faults = faults
        self._restarter: threading.Thread | None = None
        self._start()

    def _start(self) -> None:
        self._run = ConsumerRun(self._state, self._function)
        self._run.thread.start()

    def _on_exit(self, error: BaseException | None) -> None:
        """Record the outcome of the consumer's function. Runs in the consumer's thread."""
        is_restarted = (
            self._faults is not None and self._faults.clients.supervisor.restarts_consumers
        )
        if is_restarted and not self._state.is_stopping:
            self._crash()
        elif not (self._state.is_stopping and error is not None and self._is_due_to_stop(error)):
            self.error = error

    def _is_due_to_stop(self, error: BaseException) -> bool:
        if isinstance(error, SystemExit):
            cause = error.__context__
            return not error.code or (cause is not None and self._is_due_to_stop(cause))
        is_cancelled = isinstance(error, asyncio.CancelledError)
        return is_cancelled or (self._stop is None and is_connection_error(error))

    # -- crashes

    def _crash(self) -> None:
        run = self._run
        if not run.crashed:
            run.collect_task_errors()
            thread = threading.Thread(
                target=self._restart, args=[run], name=KIT_THREAD, daemon=True
            )
            thread.start()
            self._restarter, run.crashed = thread, True
            run.cancel()

    @property
    def _is_restarting(self) -> bool:
        return self._restarter is not None and self._restarter.is_alive()

    def _restart(self, crashed: ConsumerRun) -> None:
        """Call the function again. `stop` is not used, because its effect is usually permanent."""
        join_thread(crashed.thread, CRASH_EXIT_TIMEOUT)
        Deadline(None).pause(RESTART_DELAY)
        # Threads that remain after the function has exited are shared, such as those of a pool.
        crashed.crashed = crashed.thread.is_alive()
        self._earlier_connections, self._own_connections = set(self._clients.connections()), None
        if not self._state.is_stopping:
            self._start()

    # -- connections

    def connections(self) -> dict[Hashable, bool]:
        """Return the connections opened since the start, each mapped to whether it has
        a consumer.
        """
        current = self._clients.connections()
        return {
            each: consumes
            for each, consumes in current.items()
            if each not in self._earlier_connections
        }

    def claim_connections(self) -> None:
        """Attribute the connections opened since the start, but no later ones, to this consumer."""
        self._own_connections = set(self.connections())

    def is_alive(self) -> bool:
        """Return whether the consumer's thread is still running."""
        # A crash or a restart may happen between two of these checks.
        return self._is_restarting or self._run.thread.is_alive() or self._is_restarting

    def join(self, timeout: float | None = None) -> None:
        """Wait for the consumer to return, and re-raise its exception (only once).

        Args:
            timeout: Maximum time to wait, in seconds. `None` uses the default timeout.

        Raises:
            TimeoutError: The consumer is still running. The message includes its stack.
        """
        deadline = Deadline(timeout)
        self._wait_for_exit(deadline, f"after {deadline.seconds:g} seconds")

    def stop(self) -> None:
        """Stop the consumer, wait for it to exit, and re-raise its exception (only once).

        Raises:
            TimeoutError: The consumer is still running. The message includes its stack.
        """
        deadline = Deadline(None)
        if not self._state.is_stopping:
            self._state.is_stopping = True
            if self._stop is not None:
                self._stop()
        hint = (
            ""
            if self._stop
            else "; pass stop=... for a consumer that survives losing its connection"
        )
        since = f"{deadline.seconds:g} seconds after it was stopped{hint}"
        try:
            self._wait_for_exit(deadline, since)
        finally:
            release(self._state, self.is_alive)

    def _wait_for_exit(self, deadline: Deadline, since: str) -> None:
        while self.is_alive() and not self._is_abandoned:
            if self._state.is_stopping and self._stop is None:
                self._interrupt(deadline)
            if self._is_restarting:
                deadline.pause()
            else:
                join_thread(self._run.thread, POLL_INTERVAL)
            if not deadline.remaining and self.is_alive():
                self._on_timeout(f"{self} is still running {since}\n{self.format_stack()}")
        self._run.collect_task_errors()
        errors = [each for each in (self.error, *self._state.unhandled) if each is not None]
        self.error, self._state.unhandled = None, []
        if errors:
            raise errors[0]

    def _interrupt(self, deadline: Deadline) -> None:
        """Cancel a coroutine. Disconnect a plain function, and end it if it consumes again."""
        run = self._run
        if run.cancel():
            return
        own = {each: consumes for each, consumes in self.connections().items() if self._owns(each)}
        if self._open_at_stop is None:
            self._open_at_stop = set(self.connections())
            run.limit_sleeps(deadline)
        # A new connection without a consumer may be part of the function's clean-up.
        is_polling = self._own_connections is None
        closing = {each for each in own if each in self._open_at_stop or own[each] or is_polling}
        if closing - self._open_at_stop:
            run.force_exit()
        self._was_disconnected |= bool(closing)
        self._clients.close_connections(closing)

    def _owns(self, connection: Hashable) -> bool:
        if self._own_connections is None or connection in self._own_connections:
            return True
        if self._faults is None:  # a real broker does not report who has opened a connection
            return self._open_at_stop is not None and connection not in self._open_at_stop
        return (
            isinstance(connection, Connection)
            and self._faults.clients.owner_of(connection) is self._run
        )

    def _on_timeout(self, text: str) -> None:
        """Raise TimeoutError, or only warn if the function may be waiting to reconnect."""
        frame = current_frames().get(self._run.thread.ident or 0)
        if not self._was_disconnected or Role.CLIENT in map(role_of, callers(frame)):
            raise TimeoutError(text)
        self._run.force_exit()
        self._is_abandoned = True
        warn_at(f"{text}It will be ended when it reconnects.", caller_location())

    def format_stack(self) -> str:
        """Format the innermost three frames of the consumer's current stack."""
        frame = current_frames().get(self._run.thread.ident or 0)
        return "" if frame is None else "".join(traceback.format_stack(frame)[-3:])

    def __str__(self) -> str:
        return f"consumer {self.name!r}"
