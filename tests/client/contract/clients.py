"""One synchronous interface to the blocking and the asyncio client, so a test is written once.

The asyncio client's event loop runs only while the test is inside a call of this module. That
matches the blocking client, which dispatches events only while it is inside `drain_events`.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Self

from minibroker_client import Connection, Producer, Queue, aio
from minibroker_client.common import itermessages
from minibroker_client.exceptions import RecoverableConnectionError
from minibroker_client.lifecycle import policy
from minibroker_client.lifecycle.connection import ConnectionState
from minibroker_client.simple import SimpleQueue

from ...support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sized

    from minibroker_client import Message

    from .endpoints import Endpoint

TIMEOUT = 30.0
"""Seconds after which a wait fails the test."""
POLL = 0.002
QUICK_RETRIES = {"interval_start": 0, "interval_step": 0.005, "interval_max": 0.02}


class Client:
    """Opens connections of one kind of client, and closes the remaining ones in `close`."""

    policy: policy.RecoveryPolicy
    reopens_channels: bool
    """Whether a channel reopens after an error even without `recover`."""

    def __init__(self) -> None:
        self.connections: list[ConnectionAdapter] = []
        self.loop_errors: list[BaseException] = []
        """Errors that reached the event loop's exception handler, and that no wait has raised."""

    def connect(
        self,
        endpoint: Endpoint,
        recover: bool = False,
        *,
        url: Any = None,
        password: Any = None,
        **options: Any,
    ) -> ConnectionAdapter:
        """Connect to an endpoint, or to `url`. The keyword arguments are transport options."""
        reconnects = recover or "buffer" in options or isinstance(self, BlockingClient)
        retries = QUICK_RETRIES if reconnects else {}
        options = {**retries, **endpoint.options, **options}
        connection = self._connect(endpoint, url or endpoint.url, recover, password, options)
        self.connections.append(connection)
        return connection

    def _connect(
        self, endpoint: Endpoint, url: Any, recover: bool, password: Any, options: dict[str, Any]
    ) -> ConnectionAdapter:
        raise NotImplementedError

    def call(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function of the client, such as `message.ack`, and wait for its result."""
        raise NotImplementedError

    def start(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Start a call in another thread or task, and return its future. See `result`."""
        raise NotImplementedError

    def result(self, future: Any) -> Any:
        """Wait for a call from `start`, and return its result or raise its error."""
        self.run_until(future.done)
        return future.result()

    def run_until(self, condition: Callable[[], object]) -> None:
        """Let other threads or tasks run until a condition holds, without `drain_events`."""
        raise NotImplementedError

    def close(self) -> None:
        for connection in self.connections:
            connection.close()


class ConnectionAdapter:
    """A connection of either client. `real` is the client's own object."""

    def __init__(self, client: Client, endpoint: Endpoint, real: Any) -> None:
        self.client, self.endpoint, self.real = client, endpoint, real

    @property
    def lifecycle(self) -> Any:
        return self.real._lifecycle

    @property
    def connected(self) -> bool:
        return self.real.connected

    def channel(self, confirm: bool = False) -> ChannelAdapter:
        raise NotImplementedError

    def default_channel(self) -> ChannelAdapter:
        """Return a channel in the way that also works while a buffering client is offline."""
        return self.channel(confirm=True)

    def run_until(self, condition: Callable[[], object]) -> None:
        """Dispatch events until a condition holds. An error from a callback is raised."""
        raise NotImplementedError

    def settle(self, function: Callable[..., object], *args: Any) -> None:
        """Call `ack` or a similar method, and raise its error even if the client defers it."""
        self.client.call(function, *args)

    def wait_for_loss(self) -> None:
        """Wait until the client has noticed a cut, without dispatching to a blocking consumer."""
        raise NotImplementedError

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Keep the broker unreachable during the block, then wait until `recover` has finished."""
        self.endpoint.go_down()
        self.wait_for_loss()
        yield
        self.endpoint.come_up()
        self.wait_for_recovery()

    def wait_for_recovery(self) -> None:
        """Wait for automatic recovery. The client must already have detected the disconnect."""
        self.run_until(lambda: self.connected and self.lifecycle.state is ConnectionState.OPEN)

    def reconnect(self) -> None:
        """Cut the connection, and wait until `recover` has restored it."""
        with self.outage():
            pass

    def close(self) -> None:
        self.client.call(self.real.close)


class ChannelAdapter:
    """A channel of either client. `real` is the client's own object.

    The methods and attributes that both clients have are forwarded: `declare_exchange`,
    `bind_queue`, `qos`, `publish`, `get`, `ack`, `cancel`, `tx_commit`, `closed` and so on.
    """

    def __init__(self, client: Client, real: Any) -> None:
        self.client, self.real = client, real

    @property
    def lifecycle(self) -> Any:
        return self.real._lifecycle

    def __getattr__(self, name: str) -> Any:
        value = getattr(self.real, name)
        return partial(self.client.call, value) if callable(value) else value

    def declare_queue(self, name: str = "", **options: Any) -> Any:
        """Declare a queue, and return `(queue, message_count, consumer_count)`."""
        raise NotImplementedError

    def consume(self, queue: str, callback: Callable[[Message], object], **options: Any) -> str:
        """Start a consumer. Its callback may settle a message with `message.ack()` and the like."""
        raise NotImplementedError

    def reader(self, queue: str, no_ack: bool = False, arguments: Any = None) -> Reader:
        """Return a `SimpleQueue` or an iterator for a queue that has these `x-` arguments."""
        raise NotImplementedError

    def start_waiting(self, queue: str) -> Any:
        """Start a consumer, and wait for one message in another thread or task. See `result`."""
        raise NotImplementedError

    def iterate(self, queue: str, handle: Callable[[Message], bool], arguments: Any = None) -> None:
        """Run a `for` loop over a queue's messages, and `break` when `handle` returns true."""
        raise NotImplementedError

    def on_return(self, callback: Callable[[Exception], object]) -> None:
        """Pass the `MessageReturned` error of each returned message to a callback."""
        raise NotImplementedError

    def producer(self, exchange: str = "", routing_key: str = "", **options: Any) -> Any:
        """Return the `publish` method of a producer, which serializes bodies."""
        raise NotImplementedError


class Reader:
    """Pull-style consuming. The consumer starts at the first `read`, and ends with a `with`."""

    def __init__(self, client: Client, read: Any, close: Any, buffer: Sized) -> None:
        self.read, self.close = partial(client.call, read), partial(client.call, close)
        self.buffer = buffer
        """The prefetched messages."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def acking(bodies: list[bytes]) -> Callable[[Message], None]:
    """Return a consumer callback that appends each body to a list and acks the message."""

    def callback(message: Message) -> None:
        bodies.append(message.body)
        message.ack()

    return callback


def _step_until(condition: Callable[[], object], step: Callable[[], object]) -> None:
    """Drive a client by calling `step` until a condition holds."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        step()


# -- the blocking client


class BlockingClient(Client):
    policy = policy.BLOCKING
    reopens_channels = True

    def _connect(self, endpoint, url, recover, password, options):
        options = {**options, "recover": recover}
        real = Connection(url, password=password, transport_options=options)
        return BlockingConnection(self, endpoint, real if "buffer" in options else real.connect())

    def call(self, function, *args, **kwargs):
        return function(*args, **kwargs)

    def start(self, function, *args, **kwargs):
        future = Future()

        def run():
            try:
                future.set_result(function(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 -- raised by `result`
                future.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        return future

    def run_until(self, condition):
        wait_until(condition, timeout=TIMEOUT)


class BlockingConnection(ConnectionAdapter):
    @property
    def lifecycle(self):
        return self.real._engine.lifecycle

    def channel(self, confirm=False):
        channel = self.real.channel()
        if confirm:
            channel.confirm_select()
        return BlockingChannel(self.client, channel)

    def default_channel(self):
        return BlockingChannel(self.client, self.real.default_channel)

    def run_until(self, condition):
        def drain():
            with suppress(TimeoutError):
                self.real.drain_events(POLL)

        _step_until(condition, drain)

    def wait_for_loss(self):
        def is_lost():
            self.real._engine.notice_loss()
            return not self.connected

        self.client.run_until(is_lost)


class BlockingChannel(ChannelAdapter):
    def declare_queue(self, name="", **options):
        return self.real.declare_queue(name, **options)

    def consume(self, queue, callback, tag="", **options):
        return self.real.basic_consume(queue, tag, callback=callback, **options)

    def reader(self, queue, no_ack=False, arguments=None):
        entity = Queue(queue, queue_arguments=arguments, no_declare=True)
        simple = SimpleQueue(self.real, entity, no_ack)
        return Reader(
            self.client, partial(simple.get, timeout=TIMEOUT), simple.close, simple.buffer
        )

    def start_waiting(self, queue):
        self.consume(queue, lambda _: None)
        return self.client.start(self.real._client.drain_events)

    def iterate(self, queue, handle, arguments=None):
        entity = Queue(queue, queue_arguments=arguments, no_declare=True)
        for _, message in itermessages(self.real._client, self.real, entity, None, TIMEOUT):
            if handle(message):
                break

    def on_return(self, callback):
        self.real.events["basic_return"].add(lambda error, *_: callback(error))

    def producer(self, exchange="", routing_key="", **options):
        return Producer(self.real, exchange, routing_key, **options).publish


# -- the asyncio client


class AsyncioClient(Client):
    policy = policy.ASYNCIO
    reopens_channels = False

    def __init__(self) -> None:
        super().__init__()
        self._runner = asyncio.Runner()
        self.loop = self._runner.get_loop()
        self.loop.set_exception_handler(self._on_loop_error)

    def _on_loop_error(self, _loop, context):
        self.loop_errors.append(context.get("exception") or RuntimeError(context["message"]))

    def _connect(self, endpoint, url, recover, password, options):
        real = self.call(
            aio.connect, url, recover=recover, password=password, transport_options=options
        )
        return AsyncioConnection(self, endpoint, real)

    def call(self, function, *args, **kwargs):
        return self.loop.run_until_complete(self.start(function, *args, **kwargs))

    def start(self, function, *args, **kwargs):
        async def run():
            async with asyncio.timeout(TIMEOUT):
                result = function(*args, **kwargs)
                return await result if inspect.isawaitable(result) else result

        return self.loop.create_task(run())

    def run_until(self, condition):
        def run_loop():
            self.call(asyncio.sleep, next(delays, POLL))
            if self.loop_errors:
                raise self.loop_errors.pop(0)

        delays = iter([0, 0, 0])  # most events need no real time
        _step_until(condition, run_loop)

    def close(self):
        try:
            super().close()
        finally:
            self._runner.close()
        assert not self.loop_errors


class AsyncioConnection(ConnectionAdapter):
    def channel(self, confirm=False):
        return AsyncioChannel(self.client, self.client.call(self.real.channel, confirm))

    def run_until(self, condition):
        self.client.run_until(condition)

    def settle(self, function, *args):
        super().settle(function, *args)
        if self.endpoint.capabilities.lease:  # the error comes from the backend's thread
            self._wait_for_backend_thread()
            if self.client.loop_errors:
                raise self.client.loop_errors.pop()

    def _wait_for_backend_thread(self):
        with suppress(RecoverableConnectionError):
            self.client.call(self.real._shell.call, lambda: None)

    def wait_for_loss(self):
        if self.endpoint.capabilities.lease:  # only a call notices that a backend is lost
            self._wait_for_backend_thread()
        self.run_until(lambda: self.lifecycle.state is not ConnectionState.OPEN)


class AsyncioChannel(ChannelAdapter):
    def declare_queue(self, name="", **options):
        return self.client.call(self.real.declare_queue, name, **options).declared

    def consume(self, queue, callback, **options):
        def receive(message):
            callback(message)  # the result of `ack` is awaitable, and would be run as a task

        return self.client.call(self.real.consume, queue, receive, **options)

    def reader(self, queue, no_ack=False, arguments=None):
        declared = self.client.call(self.real.declare_queue, queue, passive=True)
        iterator = declared.iterator(no_ack=no_ack)
        return Reader(self.client, partial(anext, iterator), iterator.close, iterator._messages)

    def start_waiting(self, queue):
        declared = self.client.call(self.real.declare_queue, queue, passive=True)
        return self.client.start(anext, self.client.call(declared.iterator().__aenter__))

    def iterate(self, queue, handle, arguments=None):
        async def loop():
            async for message in await self.real.declare_queue(queue, passive=True):
                if handle(message):
                    break

        self.client.call(loop)

    def on_return(self, callback):
        self.real.on_return = callback

    def producer(self, exchange="", routing_key="", **options):
        producer = aio.Producer(self.real, exchange, routing_key, **options)
        return partial(self.client.call, producer.publish)


CLIENTS: dict[str, type[Client]] = {"blocking": BlockingClient, "asyncio": AsyncioClient}
