"""Tracks the consumers that are expected to reconnect, so that `settle` can wait for them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from ...common.real_time import monotonic
from ...model.channel import Channel
from ...model.naming import describe_consumer
from ...model.queues import BaseQueue, Consumer
from ...model.vhost import VHost


@dataclass(slots=True, eq=False)
class Watch:
    """Extends the tracking to an application's consumers, whoever disconnects them.

    Fault exploration needs this, because the test does not know about the fault, and because a
    correct service may close its own connection in reaction to it.
    """

    owns: Callable[[Channel], bool]
    is_awaited: Callable[[Consumer], bool]
    """Returns whether a disconnected consumer must return, because the test has not stopped it."""
    is_lost: Callable[[Consumer, float], bool]
    """Returns whether to give up on a consumer that has been missing since a `monotonic` time."""
    is_generated: Callable[[BaseQueue], bool]
    """Returns whether a queue's name differs in each run, and perhaps on each connection."""
    is_starting: Callable[[], bool]
    """Returns whether a restart may still be delaying a consumer's first subscription."""
    given_up: list[Consumer] = field(default_factory=list)
    waited: float = 0.0
    """The longest time, in seconds, for which a consumer was missing before it returned."""
    has_caught_up: bool = False
    """Whether the application has settled its deliveries since its consumers returned."""


class Reconnects:
    """The consumers that a new one must replace once they are disconnected.

    Virtual hosts and queues are compared by name, because a restart replaces the objects. Call with
    the broker's lock held.
    """

    def __init__(self) -> None:
        self._expected: dict[Consumer, float | None] = {}
        """The consumers, each with the time at which it was first found missing."""
        self.watch: Watch | None = None

    def add(self, channels: Iterable[Channel]) -> None:
        """Record the consumers of channels that a fault may be about to close."""
        for channel in channels:
            for consumer in channel.consumers.values():
                if consumer.queue is not channel._reply_queue:
                    self._expected.setdefault(consumer)

    def on_consume(self, consumer: Consumer) -> None:
        """Count a new consumer as the replacement of a recorded one, if any matches.

        A client may give a temporary queue a new name when it reconnects.
        """
        queue, watch = consumer.queue, self.watch
        others = [each for each in self._expected if each.queue.vhost.name == queue.vhost.name]
        matching = [each for each in others if each.queue.name == queue.name]
        if self._may_be_renamed(queue):
            matching += [each for each in others if self._may_be_renamed(each.queue)]
        for replaced in [each for each in matching if watch is None or each.channel.closed][:1]:
            since = self._expected.pop(replaced)
            if watch is not None and watch.is_awaited(replaced):
                watch.has_caught_up = False  # even if no query ran while it was missing
            if watch is not None and since is not None:
                watch.waited = max(watch.waited, monotonic() - since)
        if watch is not None and watch.owns(consumer.channel):
            self.add([consumer.channel])

    def _may_be_renamed(self, queue: BaseQueue) -> bool:
        return is_temporary(queue) or (self.watch is not None and self.watch.is_generated(queue))

    def disconnected(self, vhosts: Iterable[VHost]) -> list[Consumer]:
        """Return the consumers in these virtual hosts whose work no other has taken over."""
        queues = {vhost.name: vhost.queues for vhost in vhosts}
        return [
            each
            for each in self._expected
            if each.channel.closed
            and each.queue.vhost.name in queues
            and not _is_served(each.queue.name, queues[each.queue.vhost.name])
        ]

    def missing(self, vhosts: Iterable[VHost]) -> dict[Consumer, str]:
        """Describe the disconnected consumers that are still worth waiting for."""
        return {
            each: f"{describe_consumer(each)} was disconnected from queue {each.queue.name!r} by "
            "a fault and has not reconnected"
            for each in self.disconnected(vhosts)
            if self.watch is None or self._is_awaited(each, self.watch)
        }

    def _is_awaited(self, consumer: Consumer, watch: Watch) -> bool:
        if not watch.is_awaited(consumer):
            return False
        since = self._expected[consumer] = self._expected[consumer] or monotonic()
        watch.has_caught_up = False
        if not watch.is_lost(consumer, since):
            return True
        watch.given_up.append(consumer)
        del self._expected[consumer]
        return False

    def clear(self, vhost: str | None = None) -> None:
        """Stop waiting for the consumers of one virtual host, or of all for `None`."""
        for each in [it for it in self._expected if vhost in {None, it.queue.vhost.name}]:
            del self._expected[each]


def is_temporary(queue: BaseQueue) -> bool:
    """Return whether a queue belongs to one client, and so does not outlast it."""
    declared = queue.declaration
    return declared.exclusive or declared.auto_delete or declared.server_named


def _is_served(name: str, queues: Mapping[str, BaseQueue]) -> bool:
    """Return whether another consumer receives a queue's messages. A stream's do not compete."""
    queue = queues.get(name)
    return queue is not None and queue.kind != "stream" and bool(queue.consumers)
