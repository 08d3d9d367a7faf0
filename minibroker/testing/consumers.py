"""Runs the consumers of the code under test in threads for the duration of a test."""

from __future__ import annotations

import asyncio
import inspect
import threading
import traceback
from collections.abc import Callable, Collection, Coroutine, Hashable
from typing import Any, Protocol, Self

from ..errors import ConnectionForced
from ..model.broker_model import BrokerModel
from ..model.connection import Connection
from .matching import require_list
from .waiting.deadline import POLL_INTERVAL, Deadline
from .waiting.threads import current_frames

CLIENT_PACKAGES = frozenset({
    "aio_pika", "aiormq", "amqp", "amqpstorm", "kombu", "minibroker", "minibroker_client", "pamqp",
    "pika", "rabbitpy",
})  # fmt: skip
"""Client packages. An exception from one of these is expected when a connection is closed."""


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


class VHostClients:
    """The clients of one virtual host of a `TestBroker`.

    The virtual host is looked up by name on each call, because a restart replaces the object.
    """

    def __init__(self, model: BrokerModel, vhost: str) -> None:
        self._model = model
        self._vhost = vhost

    def _open_connections(self) -> list[Connection]:
        return [each for each in self._model.connections() if each.vhost.name == self._vhost]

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
            existing = self._model.vhosts[self._vhost].queues
            return [name for name in queues if name not in existing or not existing[name].consumers]

    def close_connections(self, connections: Collection[Hashable]) -> None:
        """Close the given connections with 320 CONNECTION_FORCED."""
        with self._model.lock:
            ending = [each for each in self._open_connections() if each in connections]
            error = ConnectionForced("the test stopped its consumer")
            self._model.close_connections(ending, error)


class Consumers:
    """A context manager that runs consumers in background threads.

    Get an instance from `broker.consumers()` or the `broker_consumer` fixture, and call it to start
    a consumer. On exit it stops all consumers and re-raises their exceptions, as an exception group
    if there are several.

    Args:
        clients: Access to the broker's client connections.
    """

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._running: list[ConsumerThread] = []

    def __call__(
        self,
        run: Callable[..., object],
        *arguments: Any,
        stop: Callable[[], object] | None = None,
        consumes: Collection[str] | bool = True,
    ) -> ConsumerThread:
        """Call `run(*arguments)` in a new thread, and return once it is consuming.

        If `run` raises before then, the exception is re-raised here.

        Args:
            run: A function or coroutine function that runs until it is stopped.
            *arguments: Positional arguments for `run`.
            stop: A function that makes `run` return. By default a coroutine is cancelled, and a
                plain function has its connections closed with reply code 320. A function that
                survives the loss of its connections requires `stop`.
            consumes: The queues that must have a consumer before this call returns. `True` waits
                for a consumer on any queue. `False` does not wait, which suits code that polls with
                `basic.get`.

        Returns:
            A handle with `stop()` and `join()` methods.

        Raises:
            TimeoutError: `run` did not start consuming within the default timeout.
            RuntimeError: `run` returned before it was seen consuming.
        """
        queues = () if isinstance(consumes, bool) else require_list("consumes", consumes)
        started = ConsumerThread(self._clients, run, arguments, stop)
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

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        errors: list[BaseException] = []
        while self._running:
            try:
                self._running.pop().stop()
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
    ) -> None:
        self.name = getattr(run, "__qualname__", None) or repr(run)
        self.error: BaseException | None = None
        """The exception that the consumer raised, until `stop` or `join` re-raises it."""
        self._clients = clients
        self._earlier_connections = set(clients.connections())
        self._own_connections: set[Hashable] | None = None
        """The consumer's connections, once `claim_connections` has identified them."""
        self._stop = stop
        self._stopping = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[object] | None = None
        self._thread = threading.Thread(
            target=self._run, args=(run, arguments), name=f"consumer {self.name}", daemon=True
        )
        self._thread.start()

    def _run(self, run: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        try:
            outcome = run(*arguments)
            if inspect.iscoroutine(outcome):
                asyncio.run(self._run_coroutine(outcome))
        except asyncio.CancelledError as error:
            self.error = None if self._stopping else error
        except BaseException as error:  # noqa: BLE001 -- `stop` re-raises it in the test's thread
            self.error = (
                None
                if self._stopping and self._stop is None and _is_connection_error(error)
                else error
            )

    async def _run_coroutine(self, work: Coroutine[Any, Any, object]) -> None:
        self._task, self._loop = asyncio.current_task(), asyncio.get_running_loop()
        await work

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
        return self._thread.is_alive()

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
        if not self._stopping:
            self._stopping = True
            if self._stop is not None:
                self._stop()
        hint = (
            ""
            if self._stop
            else "; pass stop=... for a consumer that survives losing its connection"
        )
        self._wait_for_exit(deadline, f"{deadline.seconds:g} seconds after it was stopped{hint}")

    def _wait_for_exit(self, deadline: Deadline, since: str) -> None:
        while self._thread.is_alive():
            if self._stopping and self._stop is None:
                self._interrupt()
            self._thread.join(POLL_INTERVAL)
            if not deadline.remaining and self._thread.is_alive():
                raise TimeoutError(f"{self} is still running {since}\n{self.format_stack()}")
        error, self.error = self.error, None
        if error is not None:
            raise error

    def _interrupt(self) -> None:
        loop, task = self._loop, self._task
        if loop is None or task is None:
            self._clients.close_connections(
                self.connections() if self._own_connections is None else self._own_connections
            )
        elif not loop.is_closed() and not task.cancelling():
            loop.call_soon_threadsafe(task.cancel)

    def format_stack(self) -> str:
        """Format the innermost three frames of the consumer's current stack."""
        frame = current_frames().get(self._thread.ident or 0)
        return "" if frame is None else "".join(traceback.format_stack(frame)[-3:])

    def __str__(self) -> str:
        return f"consumer {self.name!r}"


def _is_connection_error(error: BaseException) -> bool:
    """Return whether an exception could be a client's report of a lost connection."""
    return isinstance(error, OSError) or type(error).__module__.partition(".")[0] in CLIENT_PACKAGES
