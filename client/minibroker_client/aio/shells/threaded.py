"""The asyncio shell for a backend (Redis, SQS and so on), whose blocking driver runs on threads.

One thread makes the calls in order. A second thread leases messages while there are consumers.
Deliveries are dispatched in the event loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

from ...exceptions import MiniBrokerClientError, RecoverableConnectionError
from ...remote.batched_gets import BatchedGets
from ...remote.deadlines import NO_RESPONSE
from ...transport.base import Address, Listener, Transport

if TYPE_CHECKING:
    from ...remote.remote_connection import RemoteConnection

CALL, SEND, GET = "call", "send", "get"
"""Kinds of calls: made alone; sent together with its neighbours; `basic.get`, asked together."""
KNOWN = frozenset(
    {"channel_id", "closed", "confirms", "highest_tag", "lost", "properties", "unconfirmed"}
)
"""Attributes of a channel that need no call to the system."""
SETTLING = frozenset({"ack", "nack", "reject"})
"""Calls that nobody awaits: what goes wrong with them is reported to the loop."""
ENDING = frozenset({"cancel", "close"})
"""Calls that work also when the connection is lost, and need no thread then."""
LOOK = 1.0
"""Seconds that a request for messages waits: closing waits for it, and each may cost money."""
Outcome: TypeAlias = "tuple[asyncio.Future[Any] | None, Any, Exception | None]"
"""Of a call: its `answer`, and its result or its error."""


class Call(NamedTuple):
    """A call that waits for its turn."""

    kind: str
    queue: str
    """Of a `get`."""
    call: Callable[[], Any]
    answer: asyncio.Future[Any] | None
    """Gets its result; None if nobody awaits that."""


class CallQueue:
    """The calls of one connection that wait for its thread, in one event loop."""

    def __init__(
        self,
        remote: RemoteConnection,
        submit: Callable[[Callable[[], None]], object],
        on_turn: Callable[[list[Exception]], None],
    ) -> None:
        """`submit` runs a function on the thread. `on_turn` is called in the loop when calls were
        made, with the errors of those that nobody awaits.
        """
        self._loop = asyncio.get_running_loop()
        self._remote = remote
        self._submit = submit
        self._on_turn = on_turn
        self._waiting: list[Call] = []
        self._lock = threading.Lock()
        """For `_waiting`, which the thread empties."""

    def ask(self, kind: str, call: Callable[[], Any], queue: str = "") -> asyncio.Future[Any]:
        """Call it in the next turn. One that is cancelled before is not made."""
        answer = self._loop.create_future()
        self._add(Call(kind, queue, call, answer))
        return answer

    def tell(self, call: Callable[[], Any]) -> None:
        """Call something that settles deliveries in the next turn; nobody waits for it."""
        self._add(Call(SEND, "", call, None))

    def _add(self, call: Call) -> None:
        with self._lock:
            self._waiting.append(call)
            if len(self._waiting) == 1:
                self._submit(self._take)

    # -- on the thread

    def _take(self) -> None:
        with self._lock:
            taken, self._waiting = self._waiting, []
        for kind, run in groupby(taken, attrgetter("kind")):
            wanted = [each for each in run if each.answer is None or not each.answer.cancelled()]
            if kind == SEND:
                self._send(wanted)
            elif kind == GET:
                with BatchedGets(self._remote, [each.queue for each in wanted]):
                    self._make(wanted)
            else:
                for each in wanted:
                    self._make([each])
            self._remote.notify_credit()  # or begun to consume

    def _send(self, run: Sequence[Call]) -> None:
        """Make calls that wait for the last of them to be sent."""
        remote = self._remote
        last = len(run) - 1
        try:
            failed = self._make(run, lambda place: setattr(remote, "more_follows", place < last))
        finally:
            remote.more_follows = None
        if failed and remote.has_pending:  # the last one, with which the others would have gone
            remote.renewer.flush_soon()

    def _make(self, run: Sequence[Call], begin: Callable[[int], None] = lambda _: None) -> bool:
        """Make calls, then tell the loop what came of them; whether any of them failed."""
        answers: list[Outcome] = []
        for place, each in enumerate(run):
            begin(place)
            try:
                answers.append((each.answer, each.call(), None))
            except Exception as error:  # noqa: BLE001 -- raised to the caller
                answers.append((each.answer, None, error))
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._made, answers)
        return any(error is not None for _, _, error in answers)

    # -- in the loop

    def _made(self, answers: list[Outcome]) -> None:
        errors: list[Exception] = []
        for future, answer, error in answers:
            if future is None:
                if error is not None:
                    errors.append(error)
            elif future.done():  # cancelled
                continue
            elif error is None:
                future.set_result(answer)
            else:
                future.set_exception(error)
        # The callers get their answers first: an event may be about one of them.
        self._loop.call_soon(self._on_turn, errors)


class ThreadedChannel:
    """A transport's channel whose calls are made on the thread, and awaited."""

    def __init__(self, shell: ThreadedShell, raw: Any) -> None:
        self._shell = shell
        self.raw = raw

    def continue_delivery_tags(self, lost: Any) -> Any:
        """Stand for a lost one. What it had leased is given back meanwhile."""
        return self._shell.call(self.raw.continue_delivery_tags, lost.raw)

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes,
        properties: Any,
        mandatory: bool = False,
        timeout: float | None = None,
    ) -> Awaitable[int]:
        """Publish a message, in one batch with the other publishes that wait for the thread.

        A positive `timeout` limits the wait for the backend, and so for the confirm. After a
        `TimeoutError`, the message is still stored if the thread had already started to send it.
        """
        message = exchange, routing_key, body, properties, mandatory
        if timeout:
            return self._publish_within(timeout, message)
        return self._shell.call(self.raw.publish, *message, kind=SEND)

    async def _publish_within(self, seconds: float, message: tuple[Any, ...]) -> int:
        try:
            async with asyncio.timeout(seconds):
                number: int = await self._shell.call(self.raw.publish, *message, kind=SEND)
                if self._shell.is_unsent(self.raw, number):
                    await self._shell.call(self.raw.flush, "basic.publish")
        except TimeoutError:
            raise TimeoutError(NO_RESPONSE) from None
        return number

    def get(self, queue: str, no_ack: bool = False) -> Any:
        """Fetch a message; all `get`s of one turn are one request."""
        return self._shell.get(self.raw, queue, no_ack)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self.raw, name)
        if name in KNOWN:
            return found
        if name in ENDING and self._shell.closed:
            return found
        return partial(self._shell.later if name in SETTLING else self._shell.call, found)


class ThreadedShell:
    """One connection, in one event loop."""

    at_once = False
    reason: Exception | None = None
    """Why it was closed from the other side: that is not known here."""

    def __init__(
        self,
        inner: Any,
        thread: ThreadPoolExecutor,
        on_event: Callable[[], None],
        on_lost: Callable[[], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._inner = inner
        self._on_event = on_event
        self._on_lost = on_lost
        self._ended = False
        self._closing = False
        self._thread = thread
        self._queue = CallQueue(inner.remote, thread.submit, self._made)
        self._failures: deque[Exception] = deque()
        """Errors of acks and rejects, which nobody awaits."""
        self._fetching: threading.Thread | None = None
        self._may_lease = threading.Event()
        self._may_lease.set()

    @classmethod
    async def connect(
        cls,
        transport: Transport,
        address: Address,
        on_event: Callable[[], None],
        on_lost: Callable[[], None],
    ) -> ThreadedShell:
        """Connect. Raises as the transport's `connect`."""
        thread = ThreadPoolExecutor(1, "minibroker-calls")
        connecting = thread.submit(transport.connect, address)
        try:
            return cls(await asyncio.wrap_future(connecting), thread, on_event, on_lost)
        except BaseException:
            connecting.add_done_callback(_close_unwanted)
            thread.shutdown(wait=False)
            raise

    @property
    def closed(self) -> bool:
        """Whether it was closed, from either side."""
        closed: bool = self._inner.closed
        return closed

    async def channel(self, listener: Listener) -> ThreadedChannel:
        """channel.open."""
        return ThreadedChannel(self, await self.call(self._inner.channel, listener))

    # -- calls

    async def call(
        self, function: Callable[..., Any], *args: Any, kind: str = CALL, **kwargs: Any
    ) -> Any:
        """Call on the thread, after all that was called before."""
        self._check()
        result = await self._queue.ask(kind, partial(function, *args, **kwargs))
        self._fetch()
        return result

    async def get(self, raw: Any, queue: str, no_ack: bool) -> Any:
        """Fetch a message in the next turn."""
        self._check()
        return await self._queue.ask(GET, partial(raw.get, queue, no_ack), queue)

    def later(self, function: Callable[..., Any], *args: Any) -> None:
        """Settle without waiting; an error is reported to the loop."""
        self._check()
        self._queue.tell(partial(function, *args))

    def _check(self) -> None:
        if self._ended:
            raise RecoverableConnectionError("the connection is closed")

    def _made(self, errors: list[Exception]) -> None:
        """In the loop: calls were made."""
        if not self._inner.closed:
            self._failures += errors
        self._look()

    # -- what comes

    def _fetch(self) -> None:
        if self._fetching is None and self._inner.has_consumers:
            self._fetching = threading.Thread(
                target=self._fetch_on, name="minibroker-leasing", daemon=True
            )
            self._fetching.start()

    def _fetch_on(self) -> None:
        remote = self._inner.remote
        remote.has_fetch_thread = True
        wait = min(LOOK, remote.driver.features.longest_wait / 2)
        while not self._closing and not self._inner.closed:
            self._may_lease.wait()
            with suppress(MiniBrokerClientError):  # it is closed by that
                self._inner.fetch(wait)
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._look)

    def _look(self) -> None:
        """In the loop: something may have come, or it was lost."""
        if self._inner.closed:
            self._end()
        else:
            self._on_event()

    def dispatch(self) -> bool:
        """Deal with one event that came; False when there is none. Raises why an ack failed."""
        if self._failures:
            raise self._failures.popleft()
        found: bool = self._inner.dispatch_one()
        return found

    async def ready(
        self,
        timeout: float | None,  # noqa: ASYNC109 -- as the others
        confirmed: bool,
    ) -> None:
        """It always takes messages."""

    async def sent(self) -> None:
        """Nothing to wait for: a publish returns when it is sent."""

    async def confirmed(self, raw: Any, number: int) -> bool:
        """Whether a publish was acked: it is sent, with all others that wait, and answered."""
        channel = raw.raw
        if self.is_unsent(channel, number):
            await self.call(channel.flush, "basic.publish")
            self._look()
        if channel.confirms.is_pending(number):
            raise RecoverableConnectionError("the connection is closed", "basic.publish")
        ok: bool = channel.confirms.take(number)
        return ok

    def is_unsent(self, channel: Any, number: int) -> bool:
        """Return whether a publish in confirm mode is still waiting in a batch."""
        if channel.confirms.is_pending(number):
            self._look()  # it may have been sent with the publish
        pending: bool = channel.confirms.is_pending(number)
        return pending

    def hold(self, held: bool) -> None:
        """Lease nothing for now, or go on."""
        if held:
            self._may_lease.clear()
        else:
            self._may_lease.set()

    # -- the end

    async def close(self) -> None:
        """connection.close."""
        self._closing = True
        self._may_lease.set()
        try:
            if not self._ended:
                await self._queue.ask(CALL, self._close)
        finally:
            self._end()

    def _close(self) -> None:
        """On the thread: in one go, as the task that waits for it may be cancelled."""
        if self._fetching is not None:
            with suppress(MiniBrokerClientError):  # it is closed by that
                self._inner.remote.interrupt()
            while self._fetching.is_alive():  # it may have looked a moment before `_closing`
                self._inner.remote.notify_credit()
                self._fetching.join(0.05)
        if not self._inner.closed:
            self._inner.close()

    def _end(self) -> None:
        if self._ended:
            return
        self._ended = True
        self._may_lease.set()
        self._thread.shutdown(wait=False)
        self._on_lost()


def _close_unwanted(connecting: Future[Any]) -> None:
    """A connection was made for nobody."""
    if not connecting.cancelled() and connecting.exception() is None:
        connecting.result().close()
