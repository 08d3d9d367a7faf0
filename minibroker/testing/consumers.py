"""Consumers of the code under test, each run in a thread for as long as a test lasts."""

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
from .matching import a_list
from .waiting.deadline import PAUSE, Deadline
from .waiting.threads import current_frames

CLIENTS = frozenset({
    "aio_pika", "aiormq", "amqp", "amqpstorm", "kombu", "minibroker", "minibroker_client", "pamqp",
    "pika", "rabbitpy",
})  # fmt: skip
"""Packages whose errors are what a consumer gets when its connection is ended."""


class Clients(Protocol):
    """The connections of a broker, or of one virtual host, as a test sees them."""

    def connections(self) -> dict[Hashable, bool]:
        """Those that are open, and whether each has a consumer."""
        ...

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Which of these queues nobody consumes."""
        ...

    def end(self, connections: Collection[Hashable]) -> None:
        """Close these, as a broker does that is shut down."""
        ...


class OwnClients:
    """The clients of a virtual host of a `TestBroker`, by its name: a restart makes it anew."""

    def __init__(self, model: BrokerModel, vhost: str) -> None:
        self._model = model
        self._vhost = vhost

    def _open(self) -> list[Connection]:
        return [each for each in self._model.connections() if each.vhost.name == self._vhost]

    def connections(self) -> dict[Hashable, bool]:
        """The connections that are open, and whether each has a consumer."""
        with self._model.guard:
            return {each: any(one.consumers for one in each.channels) for each in self._open()}

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Which of these queues nobody consumes."""
        with self._model.guard:
            there = self._model.vhosts[self._vhost].queues
            return [name for name in queues if name not in there or not there[name].consumers]

    def end(self, connections: Collection[Hashable]) -> None:
        """Close these with 320."""
        with self._model.guard:
            ending = [each for each in self._open() if each in connections]
            gone = ConnectionForced("the test has stopped its consumer")
            self._model.close_connections(ending, gone)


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
        while not any(started.connections().values()) or self._clients.unconsumed(queues):
            if not started.is_alive():
                started.join()  # raises its error
                raise RuntimeError(
                    f"{started} has ended, and nobody saw it consume; consumes=False does not wait"
                )
            if not deadline.pause():
                what = " and ".join(map(repr, self._clients.unconsumed(queues))) or "any queue"
                raise TimeoutError(
                    f"{started} does not consume {what} within {deadline.seconds:g} seconds; "
                    f"consumes=False is for one that polls\n{started.stands()}"
                )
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
        self._before = set(clients.connections())
        self._own: set[Hashable] | None = None
        """Its connections, when they are known."""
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

    def connections(self) -> dict[Hashable, bool]:
        """Those that came since it began, and whether each has a consumer."""
        there = self._clients.connections()
        return {each: consumes for each, consumes in there.items() if each not in self._before}

    def keep_connections(self) -> None:
        """Those that came so far are its own, and those that come from now on are not."""
        self._own = set(self.connections())

    def is_alive(self) -> bool:
        """Whether it is still at work."""
        return self._thread.is_alive()

    def join(self, timeout: float | None = None) -> None:
        """Return when it has ended by itself. Raises what it raised, once.

        Raises TimeoutError, with where it stands, if it goes on; None is the time of all waits.
        """
        deadline = Deadline(timeout)
        self._await_end(deadline, f"after {deadline.seconds:g} seconds")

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
        self._await_end(deadline, f"{deadline.seconds:g} seconds after it was stopped{hint}")

    def _await_end(self, deadline: Deadline, since: str) -> None:
        while self._thread.is_alive():
            if self._ending and self._stop is None:
                self._end()
            self._thread.join(PAUSE)
            if not deadline.left and self._thread.is_alive():
                raise TimeoutError(f"{self} goes on {since}\n{self.stands()}")
        error, self.error = self.error, None
        if error is not None:
            raise error

    def _end(self) -> None:
        loop, task = self._loop, self._task
        if loop is None or task is None:
            self._clients.end(self.connections() if self._own is None else self._own)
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
