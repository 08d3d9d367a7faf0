"""`RealBroker`: the assertions of `TestBroker` that can be evaluated reliably on a real broker.

Using any other feature skips the test; see `skips`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn, Self

from minibroker_client.exceptions import ChannelException, NotFound, ResourceLocked

from ...wire.amqp.spec import QueuePurge
from ..assertions import Assertions, QueueState, missing_queue_message
from ..celery_pools import reset_celery_pools
from ..consumers import Consumers
from ..formatting import latest_published, section
from ..kit_broker import TestBroker
from ..matching import require_list
from ..patches.installer import release
from ..settling.settler import blocked_loop_hint, checked_patterns, not_settled
from ..waiting.activity import matches_any
from ..waiting.deadline import Deadline
from ..waiting.pika_connections import close_loops, track_connections
from ..watching.messages import DeadMessage, PublishedMessage, QueuedMessage
from .dead_letters import reconstruct_deaths
from .peeking import Peeker
from .real_proxy import RealProxy, RealServer
from .skips import RealClock, skip

TEST_BROKER_ATTRIBUTES = frozenset({
    "clock", "closed", "contents", "data", "directory", "faults", "lifecycle_lock",
    "plugins", "profile", "recorder", "settler", "started_at", "strict", "timers", "users",
    "vhosts",
})  # fmt: skip
"""The instance attributes of `TestBroker`, which `hasattr` on the class does not find."""
ASSERTION_TIMEOUT = 1.0
"""Seconds to wait for an assertion about queues to become true."""
QUIET_PERIOD = 0.05
"""Seconds without an event after which the clients and the broker count as settled."""
POLL_INTERVAL = 0.01
"""Seconds between checks while settling."""


class RealBroker(Assertions):
    """One virtual host of a real broker, for one test. Thread-safe; `with` cleans up on exit.

    It observes only the traffic that passes through its own `url`. Inspecting a queue fetches and
    requeues the messages, which marks them as redelivered and counts as a delivery in a quorum
    queue. Assertions about queues wait up to a second, because a publish without confirms has no
    reply. Dead letters are visible only if they reach a queue that the test declared or consumed
    from.
    """

    def __init__(self, server: RealServer) -> None:
        self.name = server.vhost
        """The name of the virtual host."""
        self.clock = RealClock()
        self._server = server
        self._control = server.control
        self._proxy = RealProxy(server)
        self._traffic = self._proxy.traffic
        self._peeker = Peeker(self._control, self._traffic)
        self._ignored_queues: tuple[str, ...] = ()

    @property
    def url(self) -> str:
        """The AMQP URL of the proxy, on a free port of 127.0.0.1, with the guest login."""
        track_connections(self)
        return self._proxy.guest_url

    @property
    def host(self) -> str:
        """The IP address in `url`."""
        return self._proxy.host

    @property
    def port(self) -> int:
        """The TCP port in `url`."""
        track_connections(self)
        return self._proxy.port

    def apply_topology(self, topology: Callable[[RealBroker], object]) -> None:
        """Call a function that declares the initial topology, and exclude its traffic."""
        topology(self)
        self._proxy.catch_up()
        self._traffic.clear_history()

    # -- Data sources for the assertions

    def _all_published(self) -> list[PublishedMessage]:
        self._proxy.catch_up()
        return [*self._traffic.published]

    def _all_dead_letters(self) -> list[DeadMessage]:
        self._proxy.catch_up()
        self._peeker.peek_all()
        return reconstruct_deaths(list(self._traffic.dead_letters.arrivals), self.name)

    def _state(self, queue: str) -> QueueState:
        __tracebackhide__ = True
        self._proxy.catch_up()
        state = self._query(queue, self._control.state)
        held = len(self._traffic.unacked(queue))
        peek = partial(self._query, queue, self._peeker.peek)
        is_fragile = self._traffic.queue_type(queue) in ("quorum", "stream")
        return QueueState(state.message_count, held, state.consumer_count, peek, is_fragile)

    def _query(self, queue: str, query: Callable[[str], Any]) -> Any:
        """Run a query on a queue. A missing queue fails the test; any other error skips it."""
        __tracebackhide__ = True
        try:
            return query(queue)
        except NotFound:
            heading = "this test's declared or consumed queues"
            raise AssertionError(
                missing_queue_message(queue, self._traffic.queues, heading)
            ) from None
        except ChannelException as error:
            locked = "the queue is exclusive, so only its own connection can inspect it"
            # A single active consumer also locks a queue, but only against basic.get.
            is_locked = isinstance(error, ResourceLocked) and error.method == "queue.declare"
            skip(
                f"queue {queue!r}",
                locked if is_locked else f"the broker rejected the request: {error}",
            )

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
        lines += section("existed before the test and will not be deleted", preexisting)
        return "\n".join(lines)

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        __tracebackhide__ = True
        deadline, pause = Deadline(ASSERTION_TIMEOUT), 0.01
        while not condition() and deadline.pause(pause):
            pause *= 2

    # -- Queries and waiting

    def unacked(self, queue: str) -> list[QueuedMessage]:
        """Return the messages of a queue that this test's clients received and have not acked.

        Raises:
            AssertionError: The queue does not exist.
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
        wait_for_reconnect: bool = True,
    ) -> None:
        """Block until this test's clients and the broker are idle.

        Idle means that no delivery is unacked, no publish is unconfirmed, every queue with
        consumers is empty, and no event has occurred for 50 ms. Arguments and errors are those of
        `TestBroker.settle`. `wait_for_reconnect` has no effect, because there are no faults.
        """
        __tracebackhide__ = True
        deadline = Deadline(timeout)
        while reasons := self._in_flight(consumed):
            if not deadline.remaining:
                raise not_settled(deadline, reasons, blocked_loop_hint())
            if drive is not None:
                drive()
            else:
                self._traffic.wait(POLL_INTERVAL)

    async def settle_async(
        self,
        timeout: float | None = None,  # noqa: ASYNC109 -- same signature as `settle`
        *,
        consumed: Collection[str] = (),
        wait_for_reconnect: bool = True,
    ) -> None:
        """Wait until the clients and the broker are idle, like `settle`, without blocking."""
        __tracebackhide__ = True
        deadline = Deadline(timeout)
        while reasons := await asyncio.to_thread(self._in_flight, consumed):
            if not deadline.remaining:
                raise not_settled(deadline, reasons)
            await asyncio.sleep(POLL_INTERVAL)

    def ignore_unacked(self, *queues: str) -> None:
        """Stop waiting for the unacked messages of these queues, as in `TestBroker`."""
        self._ignored_queues += checked_patterns(queues)

    def _in_flight(self, consumed: Collection[str]) -> list[str]:
        """Return the reasons why the broker is not settled, one sentence each."""
        self._proxy.catch_up()
        reasons = self._traffic.in_flight(self._ignored_queues)
        reasons += [
            f"queue {name!r} has {state.message_count} ready and {state.consumer_count} consumers"
            for name, state in self._control.states(self._traffic.without_streams()).items()
            if state.message_count
            and state.consumer_count
            and not (matches_any(name, self._ignored_queues) and self._traffic.unacked(name))
        ]
        unconsumed = self._proxy.unconsumed(require_list("consumed", consumed))
        reasons += [f"queue {name!r} has no consumer" for name in unconsumed]
        if not reasons and self._traffic.idle() < QUIET_PERIOD:
            return ["new activity keeps occurring"]
        return reasons

    def consumers(self) -> Consumers:
        """Return a context manager that runs consumers in threads, as in `TestBroker`."""
        return Consumers(self._proxy, url=lambda: self.url)

    def empty(self, timeout: float | None = None) -> None:
        """Purge the queues that this test declared or consumed from, and clear the history.

        Clients stay connected. Raises `NotSettled` like `settle`.
        """
        __tracebackhide__ = True
        self._purge()
        self.settle(timeout)
        self._purge()
        self._proxy.catch_up()
        self._traffic.clear_history()
        self._peeker.clear()

    def _purge(self) -> None:
        self._proxy.catch_up()
        for queue in list(self._traffic.queues):
            with suppress(ChannelException):  # deleted, exclusive, or a stream
                self._control.call(QueuePurge(queue))

    # -- Unsupported features

    def _require_manual_clock(self, caller: str) -> NoReturn:
        __tracebackhide__ = True
        skip("broker_clock.advance")

    def __getattr__(self, name: str) -> NoReturn:
        __tracebackhide__ = True
        feature = f"broker.{name}"
        if name.startswith("_") or not (
            name in TEST_BROKER_ATTRIBUTES or hasattr(TestBroker, name)
        ):
            raise AttributeError(f"the test broker has no attribute {name!r}")
        skip(feature)

    # -- Closing

    def close(self) -> None:
        """Close the test's connections and delete the queues and exchanges that it created.

        Idempotent. Raises `OSError` if the broker is unreachable.
        """
        release(self)
        reset_celery_pools(self._proxy.host, self._proxy.port)
        self._proxy.clean_up()
        close_loops()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<RealBroker {self._server.product} at {self._server.url}>"
