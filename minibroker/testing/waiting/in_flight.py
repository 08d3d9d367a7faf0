"""Describes the messages that are in flight in the model. Call with the broker's lock held."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from ...model.channel import Channel
from ...model.connection import Connection
from ...model.naming import describe_channel, describe_connection, describe_consumer
from ...model.queues import Entry
from ...model.vhost import VHost
from ..formatting import samples


def in_flight(vhost: VHost) -> Iterator[str]:
    """Describe everything that is in flight in a virtual host."""
    for channel in (one for each in vhost.connections for one in each.channels):
        yield from describe_unacked(channel, lambda _: False)
    yield from describe_unfinished(vhost)


def describe_unfinished(vhost: VHost) -> Iterator[str]:
    """Describe uncommitted publishes, pending fetches and undrained auto-ack deliveries."""
    for connection in vhost.connections:
        for channel in connection.channels:
            if channel._transaction is not None and channel._transaction.published:
                count = len(channel._transaction.published)
                yield f"{describe_channel(channel)} has not committed {count} publishes"
        yield from _describe_paused_workers(connection)
        if waiting := list(undrained(connection)):
            name = describe_connection(connection)
            bodies = samples([item.message.body for item in waiting])
            yield f"{len(waiting)} auto-ack deliveries for {name} have not been read yet{bodies}"


def _describe_paused_workers(connection: Connection) -> Iterator[str]:
    """Describe the messages that a `Worker` between two jobs is about to fetch."""
    for channel in connection.channels:
        queue = getattr(channel, "worker_queue", None)
        if queue is None or channel.consumers or not queue.message_count:
            continue
        if not any(each._unacked for each in connection.channels):
            yield f"{describe_channel(channel)} has not fetched from queue {queue.name!r} yet"


def undrained(connection: Connection) -> Iterator[Entry]:
    """Yield the auto-ack deliveries that are still in a connection's delivery queue."""
    for item in list(connection.delivery_queue):  # a copy: the client pops items without the lock
        if isinstance(item, Entry) and item.consumer is not None and item.consumer.no_ack:
            yield item


def describe_unacked(channel: Channel, parked: Callable[[Entry], bool]) -> Iterator[str]:
    """Describe a channel's unacked deliveries, except for those that `parked` selects."""
    groups: dict[tuple[object, object], list[Entry]] = {}
    for entry in channel._unacked_entries():
        if not parked(entry):
            groups.setdefault((entry.consumer, entry.queue), []).append(entry)
    for entries in groups.values():
        consumer, queue = entries[0].consumer, entries[0].queue
        holder = describe_channel(channel) if consumer is None else describe_consumer(consumer)
        held = samples([each.message.body for each in entries])
        behind = f", {queue.message_count} more are ready" if queue.message_count else ""
        yield f"{holder} holds {len(entries)} unacked from queue {queue.name!r}{held}{behind}"
