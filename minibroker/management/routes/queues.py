"""Queues: what they hold, declaring, purging and deleting them."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING

from ...model.alarm import ENTRY_BYTES
from ...model.counts import queue_counts
from ...model.queues import Queue
from ...model.queues.paged import Page
from ..asked import not_found
from ..lists import LEFT_OUT, Fields, detailed, listed, paged
from ..node import as_json
from ..resource import Resource, put
from .connections import connection_details, consumer_fields

if TYPE_CHECKING:
    from collections.abc import Callable

    from ...model.policy import Policy
    from ...model.queues import BaseQueue
    from ...model.queues.consumers import Consumer
    from ...model.vhost import VHost
    from ..asked import Asked
    from ..node import BodyBytes, Shown


DECLARED = (
    "name", "vhost", "type", "durable", "auto_delete", "exclusive", "arguments", "node", "state",
    "policy", "operator_policy", "effective_policy_definition",
)  # fmt: skip
"""What a queue is, whatever happens in it."""
TOTALS = ("messages", "messages_ready", "messages_unacknowledged")


def queue_fields(shown: Shown) -> Fields[BaseQueue]:
    """How a queue is shown in a list."""

    def of_vhost(get: Callable[[VHost, BaseQueue], object]) -> Callable[[BaseQueue], object]:
        return lambda queue: get(shown.broker.vhosts[queue.declaration.vhost], queue)

    def policy_name(policy: Policy | None) -> str | None:
        return None if policy is None else policy.name

    def weighed(get: Callable[[BodyBytes], int]) -> Callable[[BaseQueue], object]:
        return lambda queue: get(shown.weight(queue))

    return {
        "name": lambda queue: queue.name,
        "vhost": lambda queue: queue.declaration.vhost,
        "type": lambda queue: queue.kind,
        "durable": lambda queue: queue.declaration.durable,
        "auto_delete": lambda queue: queue.declaration.auto_delete,
        "exclusive": lambda queue: queue.declaration.exclusive,
        "arguments": lambda queue: as_json(queue.declaration.arguments),
        "node": lambda _: shown.node,
        "state": lambda _: "running",
        "policy": of_vhost(
            lambda vhost, queue: policy_name(vhost.policies.match_queue(queue.name, queue.kind))
        ),
        "operator_policy": of_vhost(
            lambda vhost, queue: policy_name(
                vhost.policies.match_queue(queue.name, queue.kind, operator=True)
            )
        ),
        "effective_policy_definition": of_vhost(
            lambda vhost, queue: as_json(vhost.policies.definition(queue.name, queue.kind))
        ),
        **_replicas(shown),
        "consumers": lambda queue: len(queue.consumers),
        "consumer_capacity": _capacity,
        "consumer_utilisation": _capacity,
        "exclusive_consumer_tag": lambda queue: _tag_of(queue, attrgetter("exclusive")),
        "single_active_consumer_tag": lambda queue: (
            _tag_of(queue, attrgetter("active")) if queue.settings.single_active_consumer else None
        ),
        **shown.counted("queue", _place_of, "messages", _messages),
        **shown.counted("queue", _place_of, "messages_ready", attrgetter("message_count")),
        **shown.counted("queue", _place_of, "messages_unacknowledged", attrgetter("unacked")),
        "messages_ram": lambda queue: _messages(queue) - shown.weight(queue).paged_out,
        "messages_ready_ram": lambda queue: queue.message_count - shown.weight(queue).paged_out,
        "messages_unacknowledged_ram": attrgetter("unacked"),
        "messages_paged_out": weighed(attrgetter("paged_out")),
        "messages_persistent": weighed(attrgetter("count_persistent")),
        "message_bytes": weighed(attrgetter("total")),
        "message_bytes_ready": weighed(attrgetter("ready")),
        "message_bytes_unacknowledged": weighed(attrgetter("unacked")),
        "message_bytes_ram": weighed(attrgetter("total")),
        "message_bytes_paged_out": lambda queue: _share(queue, shown.weight(queue)),
        "message_bytes_persistent": weighed(attrgetter("persistent")),
        "memory": lambda queue: ENTRY_BYTES * _messages(queue) + shown.weight(queue).total,
        "head_message_timestamp": _head_timestamp,
        "idle_since": lambda queue: shown.idle_since(_place_of(queue), _events(queue)),
        "message_stats": lambda queue: (
            shown.stats(_place_of(queue), {"publish": queue.entered, **queue_counts((queue,))})
            or LEFT_OUT
        ),
    }


def _replicas(shown: Shown) -> Fields[BaseQueue]:
    """What queues have that could lie on several nodes."""

    def here(value: object) -> Callable[[BaseQueue], object]:
        return lambda queue: LEFT_OUT if queue.kind == "classic" else value

    return {
        "leader": here(shown.node),
        "members": here([shown.node]),
        "online": here([shown.node]),
        "delivery_limit": lambda queue: (
            queue.settings.delivery_limit if queue.kind == "quorum" else LEFT_OUT
        ),
    }


def _place_of(queue: BaseQueue) -> tuple[str, str]:
    return queue.declaration.vhost, queue.name


def _messages(queue: BaseQueue) -> int:
    # 10,000 queues are sorted by this: most never had a message, which the number of the last one
    # tells without a call. A stream has offsets instead.
    if not queue.seq and queue.kind != "stream":
        return 0
    return queue.message_count + queue.handed - queue.acked - queue.came_back


def _capacity(queue: BaseQueue) -> float:
    """Whether a consumer could take a message now: from 0 to 1, in RabbitMQ over some seconds."""
    return float(bool(queue.waiting))


def _tag_of(queue: BaseQueue, is_meant: Callable[[Consumer], object]) -> str | None:
    return next((each.tag for each in queue.consumers.all if is_meant(each)), None)


def _share(queue: BaseQueue, weight: BodyBytes) -> int:
    """Bytes of the ready messages that are on the disk alone."""
    return weight.ready * weight.paged_out // max(queue.message_count, 1)


def _head_timestamp(queue: BaseQueue) -> object:
    """The property `timestamp` of the next message, where it is in memory."""
    if not isinstance(queue, Queue):
        return None
    _, _, head = next(queue.ready.pieces(), (0, False, None))
    return (
        None
        if head is None or isinstance(head, Page)
        else as_json(head.message.properties.timestamp)
    )


def _events(queue: BaseQueue) -> int:
    """A number that changes whenever something happens in a queue."""
    return sum((queue.seq, queue.entered, queue.handed, queue.acked, queue.gets, queue.discarded))


def _queues(asked: Asked) -> object:
    found: list[BaseQueue] = []
    for vhost in asked.vhosts():
        with vhost.guard:  # names are sorted four times as fast as queues by a key
            found += [vhost.queues[name] for name in sorted(vhost.queues)]
    fields = asked.shown.fields(queue_fields)
    if asked.asks_for("disable_stats"):
        totals = TOTALS if asked.asks_for("enable_queue_totals") else ()
        fields = {name: fields[name] for name in (*DECLARED, *totals)}
    return paged(asked, found, fields)


def find_queue(asked: Asked) -> BaseQueue:
    """The queue of the path. Raises Refused."""
    found = asked.vhost.queues.get(asked.names["queue"])
    if found is None:
        raise not_found()
    return found


def _queue(asked: Asked) -> object:
    queue = find_queue(asked)
    shown = detailed(asked, queue, asked.shown.fields(queue_fields))
    if "columns" in asked.query:
        return shown
    consumers = listed(asked, list(queue.consumers.all), asked.shown.fields(consumer_fields))
    if queue.owner is not None:
        shown["owner_pid_details"] = connection_details(queue.owner)
    return {**shown, "consumer_details": consumers, "incoming": [], "deliveries": []}


def _put(asked: Asked) -> object:
    name = asked.names["queue"]
    with asked.channel() as channel:
        was_there = name in asked.vhost.queues
        channel.declare_queue(
            name,
            durable=asked.flag("durable", False),
            auto_delete=asked.flag("auto_delete", False),
            arguments=asked.table("arguments"),
        )
    return put(was_there)


def _delete(asked: Asked) -> None:
    find_queue(asked)
    with asked.channel() as channel:
        channel.delete_queue(
            asked.names["queue"], asked.asks_for("if-unused"), asked.asks_for("if-empty")
        )


def _purge(asked: Asked) -> None:
    find_queue(asked)
    with asked.channel() as channel:
        channel.purge_queue(asked.names["queue"])


LISTS = (
    Resource("/queues", {"GET": _queues}),
    Resource("/queues/{vhost}", {"GET": _queues}),
)
RESOURCES = (
    Resource("/queues/detailed", {"GET": _queues}),
    *LISTS,
    Resource("/queues/{vhost}/{queue}", {"GET": _queue, "PUT": _put, "DELETE": _delete}),
    Resource("/queues/{vhost}/{queue}/contents", {"DELETE": _purge}),
)
