"""A real broker as a test sees it: the assertions of a `TestBroker`, as far as they can be honest.

What cannot be had skips the test; see `skips`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn, Self

from minibroker_client.exceptions import ChannelException, NotFound, ResourceLocked

from ...wire.amqp.spec import QueuePurge
from ..assertions import Assertions, QueueState, no_queue
from ..consumers import Consumers
from ..kit_broker import TestBroker
from ..matching import a_list
from ..texts import latest_published, section
from ..waiting.deadline import Deadline
from ..waiting.pika_connections import close_loops, track_connections
from ..waiting.settling import blocked_loop_hint, not_settled
from ..watching.messages import DeadMessage, PublishedMessage, QueuedMessage
from .dead_letters import given_up
from .looks import Looks
from .real_proxy import RealProxy
from .server import RealServer
from .skips import RealClock, skip

FIELDS = frozenset({
    "clock", "closed", "contents", "data", "directory", "excuses", "faults", "hosted", "model",
    "kept_ports", "life", "listeners", "plugins", "profile", "recorder", "settler", "since",
    "strict", "timers", "users", "vhosts", "where",
})  # fmt: skip
"""What a `TestBroker` has and its class does not show."""
PATIENCE = 1.0
"""Seconds in which what is asserted of queues may yet come true."""
QUIET = 0.05
"""Seconds without an event after which clients and broker count as settled."""
LOOK = 0.01
"""Seconds between two looks."""


class RealBroker(Assertions):
    """One virtual host of a real broker, for one test. Thread-safe; `with` puts it in order.

    It sees what goes through its own `url`. To look into a queue is to fetch the messages and give
    them back, which makes them redelivered, and counts as a delivery in a quorum queue. What it
    asserts of queues may take a second to come true, as a publish has no answer without confirms.
    Only those dead letters count that came to a queue which the test declared or consumed.
    """

    def __init__(self, server: RealServer) -> None:
        self.name = server.vhost
        """The virtual host."""
        self.clock = RealClock()
        self._server = server
        self._control = server.control
        self._proxy = RealProxy(server)
        self._traffic = self._proxy.traffic
        self._looks = Looks(self._control, self._traffic)

    @property
    def url(self) -> str:
        """The AMQP URL of its proxy, on a free port of 127.0.0.1, for the user guest."""
        track_connections()
        return self._proxy.guest_url

    def begin_with(self, topology: Callable[[RealBroker], object]) -> None:
        """Let a function declare what is there when the test begins, and is not its doing."""
        topology(self)
        self._proxy.catch_up()
        self._traffic.forget()

    # -- where the answers come from

    def _all_published(self) -> list[PublishedMessage]:
        self._proxy.catch_up()
        return [*self._traffic.published]

    def _all_given_up(self) -> list[DeadMessage]:
        self._proxy.catch_up()
        self._looks.into_all()
        return given_up(list(self._traffic.letters.arrivals), self.name)

    def _state(self, queue: str) -> QueueState:
        __tracebackhide__ = True
        self._proxy.catch_up()
        state = self._ask(queue, self._control.state)
        held = len(self._traffic.unacked(queue))
        look = partial(self._ask, queue, self._looks.into)
        is_fragile = self._traffic.kind(queue) in ("quorum", "stream")
        return QueueState(state.message_count, held, state.consumer_count, look, is_fragile)

    def _ask(self, queue: str, ask: Callable[[str], Any]) -> Any:
        """Ask the broker about a queue; what it refuses skips the test."""
        __tracebackhide__ = True
        try:
            return ask(queue)
        except NotFound:
            these = "the queues that this test declared or consumed are"
            raise AssertionError(no_queue(queue, self._traffic.queues, these)) from None
        except ChannelException as error:
            locked = "it is exclusive, and only its own connection may look into it"
            is_locked = isinstance(error, ResourceLocked) and "exclusive" in str(error)
            skip(f"queue {queue!r}", locked if is_locked else f"the broker says {error}")

    def _summary(self) -> str:
        self._proxy.catch_up()
        traffic = self._traffic
        lines = latest_published(list(traffic.published))
        with suppress(OSError):
            queues = [
                f"{name!r}: {state.message_count} ready, {len(traffic.unacked(name))} unacked, "
                f"{state.consumer_count} consumers"
                for name, state in self._control.states(sorted(traffic.queues)).items()
            ]
            lines += section("queues", queues)
        lines += section("in flight", traffic.in_flight())
        preexisting = self._proxy.preexisting
        lines += section("there before the test, and not deleted behind it", preexisting)
        return "\n".join(lines)

    def _catch_up_with(self, holds: Callable[[], bool]) -> None:
        __tracebackhide__ = True
        deadline, pause = Deadline(PATIENCE), 0.01
        while not holds() and deadline.pause(pause):
            pause *= 2

    # -- questions and waiting

    def unacked(self, queue: str) -> list[QueuedMessage]:
        """What clients of this test hold of a queue and have not acked.

        Raises AssertionError for a queue that there is not.
        """
        __tracebackhide__ = True
        self._state(queue)
        return self._traffic.unacked(queue)

    def settle(
        self,
        timeout: float | None = None,
        *,
        drive: Callable[[], object] | None = None,
        consumed: Collection[str] = (),
    ) -> None:
        """Return when the clients of this test hold nothing that is unacked, wait for no confirm,
        their queues are empty or without consumers, and it was quiet for 50 ms.

        Arguments and errors as of `TestBroker.settle`.
        """
        __tracebackhide__ = True
        deadline = Deadline(timeout)
        while reasons := self._in_flight(consumed):
            if not deadline.left:
                raise not_settled(deadline, reasons, blocked_loop_hint())
            if drive is not None:
                drive()
            else:
                self._traffic.wait(LOOK)

    async def settle_async(
        self,
        timeout: float | None = None,  # noqa: ASYNC109 -- as `settle`
        *,
        consumed: Collection[str] = (),
    ) -> None:
        """As `settle`, in a coroutine: the loop goes on meanwhile."""
        __tracebackhide__ = True
        deadline = Deadline(timeout)
        while reasons := await asyncio.to_thread(self._in_flight, consumed):
            if not deadline.left:
                raise not_settled(deadline, reasons)
            await asyncio.sleep(LOOK)

    def _in_flight(self, consumed: Collection[str]) -> list[str]:
        """Why it is not settled, each reason in a sentence."""
        self._proxy.catch_up()
        reasons = self._traffic.in_flight()
        reasons += [
            f"queue {name!r} has {state.message_count} ready and {state.consumer_count} consumers"
            for name, state in self._control.states(self._traffic.without_streams()).items()
            if state.message_count and state.consumer_count
        ]
        unconsumed = self._proxy.unconsumed(a_list("consumed", consumed))
        reasons += [f"nobody consumes queue {name!r}" for name in unconsumed]
        if not reasons and self._traffic.idle() < QUIET:
            return ["something new happens all the time"]
        return reasons

    def consumers(self) -> Consumers:
        """Runs consumers in threads for as long as its context lasts, as a `TestBroker` does."""
        return Consumers(self._proxy)

    def empty(self, timeout: float | None = None) -> None:
        """Remove all messages from the queues that clients of this test declared or consumed, and
        forget what was seen; clients stay connected. Raises NotSettled as `settle`.
        """
        __tracebackhide__ = True
        self._purge()
        self.settle(timeout)
        self._purge()
        self._proxy.catch_up()
        self._traffic.forget()
        self._looks.forget()

    def _purge(self) -> None:
        self._proxy.catch_up()
        for queue in list(self._traffic.queues):
            with suppress(ChannelException):  # it is gone, exclusive, or a stream
                self._control.call(QueuePurge(queue))

    # -- what there is not

    def __getattr__(self, name: str) -> NoReturn:
        __tracebackhide__ = True
        what = f"broker.{name}"
        if name.startswith("_") or not (name in FIELDS or hasattr(TestBroker, name)):
            raise AttributeError(f"a broker of the tests has no attribute {name!r}")
        skip(what)

    # -- the end

    def close(self) -> None:
        """End the connections of the test and delete the queues and exchanges that it made.

        Twice does nothing. Raises OSError when the broker is gone.
        """
        self._proxy.clean_up()
        close_loops()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<RealBroker {self._server.product} at {self._server.url}>"
