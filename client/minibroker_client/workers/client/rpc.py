"""The pending calls of a job client, their reply queue, and their replies."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

from minibroker.jobs.headers import EXCEPTION_CLASSES, EXCEPTION_MESSAGE, EXCEPTION_TYPE
from minibroker.jobs.names import REPLY_QUEUE_PREFIX

from ...aio.async_channel import CONNECTION_ERRORS
from ...aio.async_message import IncomingMessage
from ...exceptions import MessageNacked, MessageReturned, NotFound, RemoteError
from ...lifecycle.reconnect import TEMPORARY_ERRORS, intervals
from ...network.protocol.shell import because_blocked
from ...transport.steps import TRANSPORT_ERRORS
from ..common import GRACE
from ..handlers.failures import typical_of_stop
from ..messages.bodies import decode
from ..messages.models import Model
from ..sessions.session import Session, Sessions
from ..sessions.subscriptions import Consumers, Subscription
from .requests import closed_error
from .sending.priorities import check_priorities

type ErrorsByName = Mapping[str, type[Exception]]
REPLY_PREFETCH = 100


@dataclass(slots=True, eq=False)
class Call:
    """A request that is waiting for its reply."""

    queue: str
    body: Any
    options: dict[str, Any]
    timeout: float | None
    id: str = field(default_factory=lambda: uuid4().hex)
    generation: int = 0
    """The reply queue's generation when the request was last published and confirmed."""
    session: Session | None = None
    """The latest session in which the request was confirmed, or was found to be still stored."""
    reply: IncomingMessage | None = None
    status: str = "the broker has not confirmed the request"
    """The explanation for a timeout."""
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the reply has arrived, or when the connection was restored or closed."""


class Calls:
    """The pending calls of a connected client, and the task that consumes their replies."""

    def __init__(self, sessions: Sessions) -> None:
        self.error: Exception | None = None
        """The reason why no more replies will arrive."""
        self._sessions = sessions
        self._pending: dict[str | None, Call] = {}
        self._reply_queue = _new_reply_queue_name()
        self._generation = 0
        """Increases whenever the reply queue is created. Older requests are then sent again."""
        self._stores_requests: dict[str, bool] = {}
        """Whether each request queue has survived the latest outage with its messages."""
        self._checking = asyncio.Lock()
        self._with_priorities: set[str] = set()
        self._replies = Subscription(
            "the RPC reply queue", self._declare, self._on_reply, REPLY_PREFETCH,
            on_started=self._wake_all,
        )  # fmt: skip
        self._consumers = Consumers(sessions, [self._replies])
        self._task = asyncio.create_task(self._consume())

    async def perform(self, call: Call) -> IncomingMessage:
        """Send a request, again if it may have been lost, and return its reply."""
        self._pending[call.id], self._consumers.timeout = call, call.timeout
        limit = asyncio.timeout(call.timeout)
        try:
            async with limit:
                return await self._exchange(call, limit.when())
        except TimeoutError:
            if not limit.expired():
                raise
            self._sessions.on_timeout(call.timeout or 0)
            error = TimeoutError(
                f"no reply from queue {call.queue!r} within {call.timeout:g} seconds: "
                f"{self._consumers.error or call.status}{because_blocked(self._sessions.blocked)}"
            )
            # A stopping worker no longer answers the calls of its own handlers.
            raise typical_of_stop(error, lag=0) from None
        finally:
            del self._pending[call.id]

    async def _exchange(self, call: Call, deadline: float | None) -> IncomingMessage:
        delays = intervals(0.05, 0.1, 1)
        while call.reply is None:
            if self.error is not None:
                raise self.error
            session = self._replies.session
            is_sent = call.generation == self._generation
            if session is None or (is_sent and call.session is session):
                call.changed.clear()
                await call.changed.wait()
                continue
            step = self._check(session, call) if is_sent else self._send(session, call, deadline)
            if not await step:
                await asyncio.sleep(next(delays))
        return call.reply

    async def _check(self, session: Session, call: Call) -> bool:
        """Mark a request as unsent if an outage may have lost it. Return `False` to try again."""
        stores = self._stores_requests
        try:
            async with self._checking:
                if call.queue not in stores:
                    stores[call.queue] = await session.dialect.survives_outages(call.queue)
        except TEMPORARY_ERRORS:
            return False
        call.session = session
        if not stores[call.queue]:
            call.generation = 0
        return True

    async def _send(self, session: Session, call: Call, deadline: float | None) -> bool:
        """Publish a request, and return whether its queue has it."""
        generation, now = self._generation, asyncio.get_running_loop().time()
        try:
            if call.options["priority"] and call.queue not in self._with_priorities:
                await check_priorities(session, call.queue, None)
                self._with_priorities.add(call.queue)
            await session.send(
                call.queue, call.body, reply_to=self._reply_queue, correlation_id=call.id,
                message_id=call.id, expiration=None if deadline is None else max(deadline - now, 0),
                timestamp=int(time.time()), **call.options,
            )  # fmt: skip
        except MessageReturned, NotFound:
            call.status = "the queue does not exist"
            return False
        except CONNECTION_ERRORS as error:
            call.status = str(error)
            return False
        call.generation, call.session = generation, session
        call.status = "the request was queued, but no worker has replied"
        return True

    async def _consume(self) -> None:
        try:
            await self._consumers.start(TEMPORARY_ERRORS)
            await self._consumers.keep_alive()
        except Exception as error:  # noqa: BLE001 -- raised by the pending calls
            self._fail(error)
        finally:
            self._fail(closed_error())
            try:
                await self._delete_reply_queue()
            finally:
                await self._sessions.close()

    async def _declare(self, session: Session) -> str:
        self._stores_requests = {}
        try:
            return await self._declare_reply_queue(session)
        except MessageNacked, NotFound:
            # RabbitMQ reserves the name of a durable queue while the queue's node is down.
            self._reply_queue = _new_reply_queue_name()
            return await self._declare_reply_queue(session)

    async def _declare_reply_queue(self, session: Session) -> str:
        if not (self._generation and await self._has_reply_queue(session)):
            self._generation += 1
        await session.dialect.declare_reply_queue(self._reply_queue)
        return self._reply_queue

    async def _has_reply_queue(self, session: Session) -> bool:
        # On a backend, a passive declaration would delete the lost connection's exclusive queue.
        try:
            await session.send(self._reply_queue, b"probe", mandatory=True)
        except MessageReturned:
            return False
        return True

    async def _delete_reply_queue(self) -> None:
        if (session := self._replies.session) is not None:
            with suppress(*TRANSPORT_ERRORS):  # the queue expires instead
                async with asyncio.timeout(GRACE), session.pool.channel() as channel:
                    await self._replies.close()
                    await channel.delete_queue(self._reply_queue)

    def _on_reply(self, _session: Session, message: IncomingMessage) -> None:
        call = self._pending.get(message.correlation_id)
        if call is not None and call.reply is None:
            call.reply = message
            call.changed.set()
        with suppress(*TRANSPORT_ERRORS):  # the redelivery is dropped as a late reply
            message.ack()

    def _wake_all(self) -> None:
        for call in self._pending.values():
            call.changed.set()

    def _fail(self, error: Exception) -> None:
        self.error = self.error or error
        self._wake_all()

    async def close(self) -> None:
        """Fail the pending calls, and wait until the connection is closed."""
        if self.error is None:  # otherwise the task is already cleaning up
            self._fail(closed_error())
            self._task.cancel()
        if not self._task.done():
            await asyncio.wait([self._task])


def _new_reply_queue_name() -> str:
    return REPLY_QUEUE_PREFIX + uuid4().hex


def result_of_reply(reply: IncomingMessage, model: Model | None, raises: ErrorsByName) -> Any:
    """Decode a reply, or raise its error, as a class from `raises` if one has its name."""
    if EXCEPTION_TYPE not in reply.headers:
        return decode(reply, model)
    name, text = reply.headers[EXCEPTION_TYPE], reply.headers.get(EXCEPTION_MESSAGE, "")
    error = RemoteError(str(name), str(text))
    bases = reply.headers.get(EXCEPTION_CLASSES)
    for each in map(str, bases if isinstance(bases, list) else [name]):
        if each in raises:
            raise _rebuild(raises[each], error.message) from error
    raise error


def _rebuild(kind: type[Exception], text: str) -> Exception:
    """Create an exception with the remote text, whatever arguments its constructor expects."""
    try:
        error = kind(text)
    except Exception:  # noqa: BLE001 -- the application's constructor
        error = kind.__new__(kind)
    if len(error.args) < 2:  # the constructor may have formatted the text again
        error.args = (text,)
    return error
