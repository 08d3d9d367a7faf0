"""Who waits for what among the clients of a real broker, and what went on, on a few lines."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Hashable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import TYPE_CHECKING

from minibroker_client.exceptions import ChannelException

from ..settling import blocked_loop_hint, not_settled
from ..waiting.deadline import Deadline

if TYPE_CHECKING:
    from .server import ClientProxy

QUIET = 0.05
"""Seconds in which nothing happens."""
LOOK = 0.01
"""Seconds between two looks."""


def settle(
    front: ClientProxy,
    timeout: float | None,
    drive: Callable[[], object] | None = None,
    consumed: Collection[str] = (),
) -> None:
    """See `RealBroker.settle`."""
    __tracebackhide__ = True
    deadline = Deadline(timeout)
    while found := reasons(front, consumed):
        if not deadline.left:
            raise not_settled(deadline, found, filter(None, [blocked_loop_hint()]))
        if drive is not None:
            drive()
        else:
            front.sightings.wait(LOOK)


async def settle_async(
    front: ClientProxy,
    timeout: float | None,  # noqa: ASYNC109 -- as `settle`
    consumed: Collection[str] = (),
) -> None:
    """See `RealBroker.settle_async`."""
    __tracebackhide__ = True
    deadline = Deadline(timeout)
    while found := await asyncio.to_thread(reasons, front, consumed):
        if not deadline.left:
            raise not_settled(deadline, found, ())
        await asyncio.sleep(LOOK)


def reasons(front: ClientProxy, consumed: Collection[str] = ()) -> list[str]:
    """Why it is not settled, each in a sentence."""
    front.catch_up()
    found = [*front.sightings.in_flight(), *_on_their_way(front), *_unread(front, consumed)]
    if not found and front.sightings.idle() < QUIET:
        found = ["something new happens all the time"]
    return found


def _on_their_way(front: ClientProxy) -> Iterator[str]:
    """Queues with something to deliver and somebody to take it."""
    for name in list(front.sightings.queues):
        try:
            state = front.server.control.state(name)
        except ChannelException:  # it is gone, or exclusive
            continue
        if state.message_count and state.consumer_count:
            yield (
                f"queue {name!r} has {state.message_count} ready and "
                f"{state.consumer_count} consumers"
            )


def _unread(front: ClientProxy, consumed: Collection[str]) -> Iterator[str]:
    for name in consumed:
        try:
            if front.server.control.state(name).consumer_count:
                continue
        except ChannelException:  # it is not there yet, or gone
            pass
        yield f"nobody consumes queue {name!r}"


class RealClients:
    """Each connection is a number of the proxy."""

    def __init__(self, front: ClientProxy) -> None:
        self._front = front

    def connections(self) -> AbstractSet[Hashable]:
        """Those that are open."""
        return self._front.connections()

    def consume(self, connections: AbstractSet[Hashable]) -> bool:
        """Whether one of these has a consumer."""
        return not self._front.sightings.consuming.isdisjoint(connections)

    def unconsumed(self, queues: Collection[str]) -> list[str]:
        """Which of these queues nobody consumes."""
        return [name for name in queues if not self._is_consumed(name)]

    def _is_consumed(self, name: str) -> bool:
        try:
            return bool(self._front.server.control.state(name).consumer_count)
        except ChannelException:  # it is not there yet, or exclusive
            return False

    def end(self, connections: AbstractSet[Hashable]) -> None:
        """Cut these."""
        self._front.cut(connections)


LATEST = 10
"""How many of the messages that were published are shown."""


def summary(front: ClientProxy) -> str:
    """The latest publishes, queues, what is in flight, and what is not the test's; maybe empty."""
    front.catch_up()
    published = list(front.sightings.published)
    lines = [f"published, {len(published)}:"] if published else []
    if len(published) > LATEST:
        lines.append(f"  ... {len(published) - LATEST} before these:")
    lines += [f"  {each}" for each in published[-LATEST:]]
    with suppress(OSError):
        if queues := list(_queues(front)):
            lines += ["queues:", *queues]
    if held := front.sightings.in_flight():
        lines += ["in flight:", *(f"  {each}" for each in held)]
    if strangers := front.belongings.strangers:
        lines += ["there before the test, and not deleted behind it:"]
        lines += [f"  {each}" for each in strangers]
    return "\n".join(lines)


def _queues(front: ClientProxy) -> Iterator[str]:
    for name in sorted(front.sightings.queues):
        try:
            state = front.server.control.state(name)
        except ChannelException:  # it is gone, or exclusive
            continue
        held = len(front.sightings.unacked(name))
        yield (
            f"  {name!r}: {state.message_count} ready, {held} unacked, "
            f"{state.consumer_count} consumers"
        )
