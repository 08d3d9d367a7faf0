"""The client for blocking programs.

It runs the same coroutines as the asyncio client. For a broker on this machine, sends and job
requests run in the caller's thread. All else runs in the event loop of a background thread.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Coroutine, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate, Protocol, Self, Unpack, overload

from minibroker.common import threads
from minibroker.jobs.requests import Unique

from ...queue import Queue
from ...transport import steps
from ..messages.outgoing import JobId, JobMessage, OutgoingJob
from ..sessions.destination import ConnectionOptions, Url, needs_loop
from .arguments import CallOptions, prepare_send
from .base import BaseJobClient
from .connections.base import Connections
from .connections.caller import CallerConnections, is_inside_operation
from .control.blocking import BlockingJobControl
from .sending.bulk import BulkSend
from .sending.sender import JobSender

if TYPE_CHECKING:
    from ...backends.postgresql.transactions import Target
    from .connections.loop import BackgroundLoop


class _Run(Protocol):
    def __call__[T](self, coroutine: Coroutine[Any, Any, T], /) -> T: ...


class JobClient(BaseJobClient, BlockingJobControl):
    """A client that calls a worker's handlers or sends them messages. Threads may share it.

    The client connects on its first use in each process, and reconnects by itself. Use it in a
    `with` block to close it.

    Args:
        url: A broker URL, several URLs for failover, or an in-process `Broker`.
        raises: Exception classes that `call` raises instead of `RemoteError` if the handler's
            exception has the same class name, or is a subclass that the handler expects. Only the
            exception's text is transferred.
        **connection_options: Arguments for `aio.connect`, such as `accept`, `ssl` or
            `transport_options`.
    """

    def __init__(
        self,
        url: Url,
        *,
        raises: Iterable[type[Exception]] = (),
        **connection_options: Unpack[ConnectionOptions],
    ) -> None:
        super().__init__(url, raises, connection_options)
        self._loops = ByProcess["BackgroundLoop"]()
        self._callers = ByProcess[CallerConnections]()
        self._needs_loop = False
        """Whether the URL and the options are known to rule out `CallerConnections`."""

    @overload
    def call[T](
        self, queue: str, body: Any, *, result_type: type[T], **options: Unpack[CallOptions]
    ) -> T: ...

    @overload
    def call(
        self, queue: str, body: Any, *, result_type: Any = None, **options: Unpack[CallOptions]
    ) -> Any: ...

    def call(  # noqa: PLR0913 -- the options are keyword-only
        self,
        queue: str,
        body: Any,
        *,
        timeout: float | None = 30,
        headers: Mapping[str, Any] | None = None,
        serializer: str | None = None,
        result_type: Any = None,
        compression: str | None = None,
        priority: int = 0,
    ) -> Any:
        """Send a request to a queue, and return the result of the handler that processes it.

        Args:
            queue: The handler's queue. If it does not exist yet, the call waits for it.
            body: The handler's argument.
            timeout: Maximum time for the whole call, in seconds. A request that is still in its
                queue by then expires. `None` waits indefinitely.
            headers: Application headers for the request.
            serializer: The serializer name. By default, `bytes` and `str` are sent as they are and
                other values as JSON.
            result_type: A dataclass, msgspec or Pydantic type to validate and convert the reply to.
            compression: The codec for the request and its reply, such as `zlib` or `lz4`.
            priority: The request's priority, from 0 to 255.

        Returns:
            The decoded body of the reply.

        Raises:
            RemoteError: The handler raised an exception in its last attempt.
            DecodeError: The reply cannot be decoded, or is not a valid `result_type`.
            TimeoutError: The timeout expired first. The handler may have run, or may still run.
            MessageNacked: The broker rejected the request, for example because the queue is full.
            ConnectionLost: The client was closed during the call.
            NotSupported: The queue would ignore `priority`.
        """
        loop = self._background_loop()
        return loop.run(loop.connections.call(
            queue, body, timeout=timeout, headers=headers, serializer=serializer,
            result_type=result_type, compression=compression, priority=priority,
        ))  # fmt: skip

    def send(  # noqa: PLR0913 -- the options are keyword-only
        self,
        queue: str | Queue,
        body: Any,
        *,
        delay: float | timedelta | None = None,
        timeout: float | None = 30,
        headers: Mapping[str, Any] | None = None,
        serializer: str | None = None,
        priority: int = 0,
        message_id: JobId | None = None,
        unique: Unique | None = None,
        compression: str | None = None,
        transaction: Any = None,
    ) -> str:
        """Send a persistent message to a queue, and return once the broker has confirmed it.

        After a connection error, the message is sent again with the same message ID.

        Args:
            queue: A `Queue` to declare, or a name. Given a name, the client uses the existing queue
                or creates a durable one.
            body: The handler's argument.
            delay: The time before the message enters the queue, in seconds or as a `timedelta`, up
                to 365 days. On a backend, it is rounded up to whole seconds.
            timeout: Maximum time to connect and to wait for the confirm, in seconds. `None` waits
                indefinitely.
            headers: Application headers. Headers that describe a delivery, such as `x-death`,
                `x-retry-count` and `CC`, are omitted, so a handler can forward its own.
            serializer: The serializer name. By default, `bytes` and `str` are sent as they are and
                other values as JSON.
            priority: The message priority, from 0 to 255. It requires a queue with priorities,
                such as `Queue(name, max_priority=9)`.
            message_id: The message ID. A UUID, integer or path is converted to a string. Defaults
                to a random one.
            unique: Send nothing if a job with this `message_id` is `"waiting"` (delayed, ready or
                retrying), or is `"unfinished"` (also running). Otherwise, the new job replaces the
                done and failed ones with its ID. Requires MiniBroker or PostgreSQL.
            compression: The codec for the body, such as `zlib` or `lz4`.
            transaction: With a `postgresql://` URL, a blocking connection or session to the same
                database. The message is inserted in its open transaction, and is delivered only
                if the caller commits. `timeout` does not limit the insert, which is not retried.
                On `memory://` and test brokers, the message is sent after the commit.

        Returns:
            The message ID.

        Raises:
            TimeoutError: The timeout expired first. The message may still be delivered.
            MessageNacked: The broker rejected the message, for example because the queue is full.
            ConnectionLost: The client was closed before the confirm arrived.
            NotSupported: `transaction` is not a connection to the database in the client's URL,
                the URL does not support `unique`, or the queue would ignore `priority`.
        """
        outgoing = prepare_send(
            queue, delay, timeout, headers=headers, serializer=serializer, priority=priority,
            compression=compression, unique=unique,
        )  # fmt: skip
        message = outgoing.encode(body, message_id)
        if transaction is None:
            run, connections = self._connections(outgoing.timeout)
            run(connections.send(outgoing, [message]))
        else:
            self._publisher(outgoing, transaction)([message])
        return message.message_id

    def send_many(  # noqa: PLR0913 -- the options are keyword-only
        self,
        queue: str | Queue,
        bodies: Iterable[Any],
        *,
        delay: float | timedelta | None = None,
        timeout: float | None = 30,
        headers: Mapping[str, Any] | None = None,
        serializer: str | None = None,
        priority: int = 0,
        message_id: Callable[[Any], JobId] | None = None,
        unique: Unique | None = None,
        compression: str | None = None,
        transaction: Any = None,
    ) -> list[str]:
        """Send a persistent message for each body, in order, and return once all are confirmed.

        The messages are sent in batches of up to 500 messages or 1 MiB, each of which shares one
        sync. After a connection error, the unconfirmed messages are sent again with the same IDs.

        Args:
            queue: A `Queue` to declare, or a name, as for `send`.
            bodies: The handler's arguments, read one batch at a time in the calling thread.
            delay: The time before each message enters the queue, from when its batch is sent.
            timeout: Maximum time to connect and to wait for the confirms of one batch, in seconds.
                It does not include reading `bodies`. `None` waits indefinitely.
            headers: Application headers for all messages.
            serializer: The serializer name, as for `send`.
            priority: The priority of all messages, from 0 to 255.
            message_id: A function that returns a body's message ID, by which a handler can
                recognize a repeated job. By default, the IDs are random.
            unique: Skip the duplicates, as `send` does. Their IDs are in the result too.
            compression: The codec for the bodies, such as `zlib` or `lz4`.
            transaction: A PostgreSQL connection or session, as for `send`. Only errors from
                reading and encoding are then wrapped in `SendManyError`.

        Returns:
            The message IDs, in order.

        Raises:
            SendManyError: Reading, encoding or sending failed. The error lists the confirmed and
                the unconfirmed messages, and its `__cause__` is the original error. After Ctrl-C
                or a cancellation, this report is the `__cause__` of that exception instead.
            TypeError: `bodies` is a string, bytes or a mapping.
        """
        outgoing = prepare_send(
            queue, delay, timeout, headers=headers, serializer=serializer, priority=priority,
            compression=compression, unique=unique,
        )  # fmt: skip
        bulk, rest = BulkSend(outgoing, bodies, message_id, transaction is not None), iter(bodies)
        # Once, so that `close` also ends the call between batches.
        publish = self._publisher(outgoing, transaction)
        with bulk:
            while batch := bulk.read(rest):
                publish(batch)
        return bulk.confirmed

    def _publisher(
        self, outgoing: OutgoingJob, transaction: object
    ) -> Callable[[list[JobMessage]], None]:
        """Return a function that sends a batch from the calling thread."""
        run, connections = self._connections(outgoing.timeout)
        if transaction is None:
            return lambda batch: run(connections.send(outgoing, batch))

        from .sending.transactions import JobInserter  # noqa: PLC0415 -- loads asyncio

        async def get_sender() -> JobSender[Any]:
            return connections.sender()

        async def declare(outgoing: OutgoingJob) -> Target | None:
            return run(sender.declare_target(outgoing))

        def send_later(batch: list[JobMessage]) -> None:
            self._publisher(outgoing, None)(batch)  # the client may be closed by then

        sender = connections.latest_sender or run(get_sender())
        inserter = JobInserter(
            transaction, False, outgoing, declared=sender.declared, declare=declare,
            send=send_later, url=sender.requests.current_url,
        )  # fmt: skip
        return lambda batch: steps.run(inserter.publish(batch))

    def _run[T, **P](
        self,
        operation: Callable[Concatenate[Connections, P], Coroutine[Any, Any, T]],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        run, connections = self._connections()
        return run(operation(connections, *args, **kwargs))

    def _connections(self, seconds: float | None = None) -> tuple[_Run, Connections]:
        """Return the connections for a send or a job request, and the function that runs it."""
        if (caller := self._callers.current()) is None and not self._needs_loop:
            url = self._pin_url()
            self._needs_loop = needs_loop(url, self._options.get("transport_options"))
            if not self._needs_loop:
                caller = self._callers.add(CallerConnections(url, **self._options))
        # A signal handler cannot read from a socket while it has interrupted a read.
        if caller is not None and not (caller.is_shared and is_inside_operation()):
            return steps.run, caller
        loop = self._background_loop()
        return partial(loop.run, seconds=seconds), loop.connections

    def _background_loop(self) -> BackgroundLoop:
        # In this thread, an interrupt could leak the import lock.
        return self._loops.current() or self._loops.add(
            threads.call("minibroker-setup", self._new_background_loop)
        )

    def _new_background_loop(self) -> BackgroundLoop:
        from .connections import loop  # noqa: PLC0415 -- loads asyncio

        url = self._pin_url()  # a reference to this client would keep the loop running
        return loop.BackgroundLoop(loop.LoopConnections(lambda: url, self._options, self._raises))

    def close(self) -> None:
        """Fail pending calls and sends, delete the reply queue and disconnect.

        The client reconnects if it is used again.
        """
        self._unpin_url()
        self._needs_loop = False
        self._loops.close()
        self._callers.close()

    def __enter__(self) -> Self:
        self._pin_url()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Closable(Protocol):
    """Connections that end when they are closed or garbage-collected."""

    @property
    def is_closed(self) -> bool:
        """Whether closing has begun."""
        ...

    def close(self) -> None:
        """Disconnect, or wait for an earlier call that was interrupted."""


class ByProcess[T: Closable]:
    """Gives each process its own connections for a client that it has inherited.

    Thread-safe without a lock, which a fork could inherit.
    """

    def __init__(self) -> None:
        self._entries: dict[int, T] = {}
        """The entry of a parent process stays, so that a forked child does not finalize it."""

    def current(self) -> T | None:
        """Return this process's entry, unless it is closed."""
        entry = self._entries.get(os.getpid())
        if entry is not None and entry.is_closed:
            self._forget(entry)
            return None
        return entry

    def add(self, entry: T) -> T:
        """Add an entry. If threads race, one is returned, and the others are garbage-collected."""
        return self._entries.setdefault(os.getpid(), entry)

    def close(self) -> None:
        """Close this process's entry, if any."""
        if (entry := self._entries.get(os.getpid())) is not None:
            entry.close()
            self._forget(entry)  # only now, so that a second call can finish an interrupted one

    def _forget(self, entry: T) -> None:
        if self._entries.get(os.getpid()) is entry:  # another thread may have reconnected
            self._entries.pop(os.getpid(), None)
