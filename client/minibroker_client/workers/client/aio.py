"""The asyncio client that sends jobs and calls handlers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, Self, Unpack, overload

from minibroker.jobs.requests import Unique

from ...queue import Queue
from ..messages.outgoing import JobId, JobMessage, OutgoingJob
from ..sessions.destination import ConnectionOptions, Url
from .arguments import CallOptions, prepare_send
from .base import BaseJobClient
from .connections.loop import LoopConnections
from .control.aio import JobControl
from .sending.bulk import BulkSend
from .sending.transactions import JobInserter


class JobClient(BaseJobClient, JobControl):
    """An asyncio client that calls a worker's handlers or sends them messages. Tasks may share it.

    The client connects on its first use in each event loop, and reconnects by itself. Use it in
    `async with` to close it.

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
        self._by_loop: dict[asyncio.AbstractEventLoop, LoopConnections] = {}

    @overload
    async def call[T](
        self, queue: str, body: Any, *, result_type: type[T], **options: Unpack[CallOptions]
    ) -> T: ...

    @overload
    async def call(
        self, queue: str, body: Any, *, result_type: Any = None, **options: Unpack[CallOptions]
    ) -> Any: ...

    async def call(  # noqa: PLR0913 -- the options are keyword-only
        self,
        queue: str,
        body: Any,
        *,
        timeout: float | None = 30,  # noqa: ASYNC109 -- also the request's TTL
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
        return await self._connections().call(
            queue, body, timeout=timeout, headers=headers, serializer=serializer,
            result_type=result_type, compression=compression, priority=priority,
        )  # fmt: skip

    async def send(  # noqa: PLR0913 -- the options are keyword-only
        self,
        queue: str | Queue,
        body: Any,
        *,
        delay: float | timedelta | None = None,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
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
            transaction: With a `postgresql://` URL, an asyncio connection or session to the same
                database. The message is inserted in its open transaction, and is delivered only
                if the caller commits. `timeout` does not limit the insert, which is not retried.
                On `memory://` and test brokers, a session sends the message after its commit.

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
        await self._publisher(outgoing, transaction)([message])
        return message.message_id

    async def send_many(  # noqa: PLR0913 -- the options are keyword-only
        self,
        queue: str | Queue,
        bodies: Iterable[Any] | AsyncIterable[Any],
        *,
        delay: float | timedelta | None = None,
        timeout: float | None = 30,  # noqa: ASYNC109 -- as in `call`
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
            bodies: An iterable or async iterable of handler arguments, read one batch at a time.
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
        bulk = BulkSend(outgoing, bodies, message_id, transaction is not None)
        rest = aiter(bodies) if isinstance(bodies, AsyncIterable) else iter(bodies)
        publish = self._publisher(outgoing, transaction)  # once, so that `close` ends the call
        with bulk:
            while batch := await bulk.read_async(rest):
                await publish(batch)
        return bulk.confirmed

    def _publisher(
        self, outgoing: OutgoingJob, transaction: object
    ) -> Callable[[list[JobMessage]], Awaitable[None]]:
        sender = self._connections().sender()
        if transaction is None:
            return partial(sender.send, outgoing)

        def send(messages: list[JobMessage]) -> Awaitable[None]:
            # The client may be closed by then. The task runs in the context of this call.
            return asyncio.create_task(self._connections().sender().send(outgoing, messages))

        return JobInserter(
            transaction, True, outgoing, declared=sender.declared, declare=sender.declare_target,
            send=send, url=sender.requests.current_url,
        ).publish  # fmt: skip

    def _connections(self) -> LoopConnections:
        for each in list(self._by_loop):
            if each.is_closed():
                self._by_loop.pop(each, None)
        if (loop := asyncio.get_running_loop()) not in self._by_loop:
            self._by_loop[loop] = LoopConnections(self._pin_url, self._options, self._raises)
        return self._by_loop[loop]

    async def close(self) -> None:
        """Fail this event loop's pending calls and sends, delete its reply queue and disconnect.

        The client reconnects if it is used again.
        """
        connections = self._connections()
        del self._by_loop[asyncio.get_running_loop()]
        if not self._by_loop:
            self._unpin_url()
        await connections.close()

    async def __aenter__(self) -> Self:
        self._pin_url()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
