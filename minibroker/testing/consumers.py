"""Consumers of the code under test, each run in a thread for as long as a test lasts."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
import traceback
from collections.abc import Callable, Collection, Coroutine, Hashable
from collections.abc import Set as AbstractSet
from typing import Any, Protocol, Self

from ..errors import ConnectionForced
from ..model.vhost import VHost
from .matching import a_list
from .waiting.deadline import Deadline
from .waiting.threads import current_frames

PAUSE = 0.005
"""Seconds between two looks."""
CLIENTS = frozenset({
    "aio_pika", "aiormq", "amqp", "amqpstorm", "kombu", "minibroker", "minibroker_client", "pamqp",
    "pika", "rabbitpy",
})  # fmt: skip
"""Packages whose errors are what a consumer gets when its connection is ended."""


class Clients(Protocol):
    """The connections of a broker, or of one virtual host, as a test sees them."""

    def connections(self) -> AbstractSet[Hashable]:
        """Those that are open."""
        ...

    def consume(self, connections: AbstractSet[Hashable]) -> bool:
        """Whether one of these has a consumer."""
        ...

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Which of these queues nobody consumes."""
        ...

    def end(self, connections: AbstractSet[Hashable]) -> None:
        """Close these, as a broker does that is shut down."""
        ...


class OwnClients:
    """The clients of a `TestBroker`, or of one of its virtual hosts."""

    def __init__(self, vhost: VHost) -> None:
        self._vhost = vhost

    def connections(self) -> AbstractSet[Hashable]:
        """The connections that are open."""
        with self._vhost.guard:
            return set(self._vhost.connections)

    def consume(self, connections: AbstractSet[Hashable]) -> bool:
        """Whether one of these has a consumer."""
        with self._vhost.guard:
            return any(
                channel.consumers
                for connection in self._vhost.connections
                if connection in connections
                for channel in connection.channels
            )

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Which of these queues nobody consumes."""
        with self._vhost.guard:
            there = self._vhost.queues
            return [name for name in queues if name not in there or not there[name].consumers]

    def end(self, connections: AbstractSet[Hashable]) -> None:
        """Close these with 320."""
        with self._vhost.guard:
            for connection in list(self._vhost.connections):
                if connection in connections:
                    connection.close(ConnectionForced("the test has stopped its consumer"))


class Consumers:
    """Runs consumers of one test; `with` stops all of them, and raises what one of them raised."""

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
        """Call `run(*arguments)` in a thread, and return when it consumes.

        Args:
            run: a function that works until it is stopped, or a coroutine function.
            arguments: what it is called with.
            stop: makes `run` return. Without it a coroutine is cancelled, and a function loses its
                connections, with 320; one that goes on without them needs `stop`.
            consumes: the names of the queues that have to be consumed before this returns. True is
                any queue, and False does not wait: for one that asks for messages by `basic.get`.

        Raises TimeoutError if it does not consume in time, RuntimeError if it has ended instead,
        and what it raises meanwhile.
        """
        queues = () if isinstance(consumes, bool) else a_list("consumes", consumes)
        started = ConsumerThread(self._clients, run, arguments, stop)
        self._running.append(started)
        if consumes:
            self._await(started, queues)
        return started

    def _await(self, started: ConsumerThread, queues: Collection[str]) -> None:
        deadline = Deadline(None)
        while not started.consumes() or self._clients.unconsumed(queues):
            if not started.is_alive():
                started.join()  # raises its error
                raise RuntimeError(
                    f"{started} has ended, and nobody saw it consume; consumes=False does not wait"
                )
            if not deadline.left:
                what = " and ".join(map(repr, self._clients.unconsumed(queues))) or "any queue"
                raise TimeoutError(
                    f"{started} does not consume {what} within {deadline.seconds:g} seconds; "
                    f"consumes=False is for one that polls\n{started.stands()}"
                )
            time.sleep(PAUSE)
        started.keep_connections()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        errors: list[BaseException] = []
        while self._running:
            try:
                self._running.pop().stop()
            except BaseException as wrong:  # noqa: BLE001 -- all are stopped, and all is raised
                errors.append(wrong)
        if len(errors) == 1:
            raise errors[0]
        if errors:
            raise BaseExceptionGroup("consumers of the test have failed", errors)


class ConsumerThread:
    """One consumer, in its thread. Thread-safe."""

    def __init__(
        self,
        clients: Clients,
        run: Callable[..., object],
        arguments: tuple[Any, ...],
        stop: Callable[[], object] | None,
    ) -> None:
        self.name = getattr(run, "__qualname__", None) or repr(run)
        self.error: BaseException | None = None
        """What it raised, until `stop` has raised it."""
        self._clients = clients
        self._before = clients.connections()
        self._connections: AbstractSet[Hashable] | None = None
        """Its own, when they are known; until then all that came since it began."""
        self._stop = stop
        self._ending = False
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
                asyncio.run(self._follow(outcome))
        except asyncio.CancelledError as error:
            self.error = None if self._ending else error
        except BaseException as error:  # noqa: BLE001 -- `stop` raises it in the test's thread
            self.error = None if self._ending and self._stop is None and _is_lost(error) else error

    async def _follow(self, work: Coroutine[Any, Any, object]) -> None:
        self._task, self._loop = asyncio.current_task(), asyncio.get_running_loop()
        await work

    def consumes(self) -> bool:
        """Whether it has a consumer by now."""
        return self._clients.consume(self._clients.connections() - self._before)

    def keep_connections(self) -> None:
        """Those that came so far are its own, and those that come from now on are not."""
        self._connections = self._clients.connections() - self._before

    def is_alive(self) -> bool:
        """Whether it is still at work."""
        return self._thread.is_alive()

    def join(self, timeout: float | None = None) -> None:
        """Return when it has ended by itself. Raises what it raised, once.

        Raises TimeoutError, with where it stands, if it goes on; None is the time of all waits.
        """
        deadline = Deadline(timeout)
        self._await_end(deadline, lambda: None, f"after {deadline.seconds:g} seconds")

    def stop(self) -> None:
        """Stop it, and return when it has ended. Raises what it raised, once.

        Raises TimeoutError, with where it stands, if it goes on.
        """
        deadline = Deadline(None)
        if not self._ending:
            self._ending = True
            if self._stop is not None:
                self._stop()
        hint = "" if self._stop else "; one that goes on without a connection needs stop=..."
        end = self._end if self._stop is None else lambda: None
        self._await_end(deadline, end, f"{deadline.seconds:g} seconds after it was stopped{hint}")

    def _await_end(self, deadline: Deadline, end: Callable[[], None], since: str) -> None:
        """Call `end` until it has ended, and raise what it raised."""
        while self._thread.is_alive():
            end()
            self._thread.join(PAUSE)
            if not deadline.left and self._thread.is_alive():
                raise TimeoutError(f"{self} goes on {since}\n{self.stands()}")
        error, self.error = self.error, None
        if error is not None:
            raise error

    def _end(self) -> None:
        loop, task = self._loop, self._task
        if loop is None or task is None:
            mine = self._connections
            self._clients.end(self._clients.connections() - self._before if mine is None else mine)
        elif not loop.is_closed() and not task.cancelling():
            loop.call_soon_threadsafe(task.cancel)

    def stands(self) -> str:
        """Where it is in its code just now."""
        frame = current_frames().get(self._thread.ident or 0)
        return "" if frame is None else "".join(traceback.format_stack(frame)[-3:])

    def __str__(self) -> str:
        return f"the consumer {self.name!r}"


def _is_lost(error: BaseException) -> bool:
    """Whether this is how a client tells that its connection is gone."""
    return isinstance(error, OSError) or type(error).__module__.partition(".")[0] in CLIENTS
