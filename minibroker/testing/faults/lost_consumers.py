"""Tracks the consumers that faults have disconnected, so that `settle` can wait for them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from ...model.channel import Channel
from ...model.naming import describe_consumer
from ...model.queues import BaseQueue, Consumer
from ...model.vhost import VHost


class LostConsumers:
    """The disconnected consumers that have not resubscribed. Call with the broker's lock held.

    Virtual hosts and queues are compared by name, because a restart replaces the objects.
    """

    def __init__(self) -> None:
        self._lost: dict[Consumer, None] = {}

    def add(self, channels: Iterable[Channel]) -> None:
        """Record the consumers of channels that a fault is about to close."""
        for channel in channels:
            for consumer in channel.consumers.values():
                if consumer.queue is not channel._reply_queue:
                    self._lost[consumer] = None

    def on_consume(self, queue: BaseQueue) -> None:
        """Count a new consumer as the replacement of one lost consumer, if any matches.

        A client may give a temporary queue a new name when it reconnects.
        """
        lost = [each for each in self._lost if each.queue.vhost.name == queue.vhost.name]
        matching = [each for each in lost if each.queue.name == queue.name]
        if is_temporary(queue):
            matching += [each for each in lost if is_temporary(each.queue)]
        if matching:
            del self._lost[matching[0]]

    def missing(self, vhosts: Iterable[VHost]) -> dict[Consumer, str]:
        """Describe each lost consumer in these virtual hosts whose work no other has taken over."""
        queues = {vhost.name: vhost.queues for vhost in vhosts}
        return {
            each: f"{describe_consumer(each)} was disconnected from queue {each.queue.name!r} by "
            "a fault and has not reconnected"
            for each in self._lost
            if each.channel.closed
            and each.queue.vhost.name in queues
            and not _is_served(each.queue.name, queues[each.queue.vhost.name])
        }

    def forget(self, consumers: Iterable[Consumer]) -> None:
        """Stop waiting for these consumers."""
        for each in consumers:
            self._lost.pop(each, None)

    def clear(self, vhost: str | None = None) -> None:
        """Stop waiting for the consumers of one virtual host, or of all for `None`."""
        self.forget([each for each in self._lost if vhost in {None, each.queue.vhost.name}])


def is_temporary(queue: BaseQueue) -> bool:
    """Return whether a queue belongs to one client, and so does not outlast it."""
    declared = queue.declaration
    return declared.exclusive or declared.auto_delete or declared.server_named


def _is_served(name: str, queues: Mapping[str, BaseQueue]) -> bool:
    """Return whether another consumer receives a queue's messages. A stream's do not compete."""
    queue = queues.get(name)
    return queue is not None and queue.kind != "stream" and bool(queue.consumers)
