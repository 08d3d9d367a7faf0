"""`/api/queues`: list and inspect, declare, purge and delete."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import cache, lru_cache, partial
from operator import attrgetter
from typing import TYPE_CHECKING

from ...common.unix_time import EPOCH
from ...core.refs import Ref, last_ref
from ...model.jobs import JobQueue, count_delayed_jobs
from ...model.message_size import ENTRY_BYTES
from ...model.queues import BaseQueue, Consumer, Queue, QuorumQueue
from ...model.queues.browsing import last_number
from ...model.queues.paged import Page
from ...model.statistics import queue_counts
from ..body_sizes import queue_sizes, unacked_by_queue
from ..errors import ApiError
from ..lists import detailed, paged, selects
from ..node import Node
from ..permissions import MANAGEMENT, Need, through_channel
from ..rates import unacked
from ..request import ApiRequest, Resource, put_response
from ..samples import queue_identity
from ..to_json import OMITTED, Fields, as_json, row_of
from .connections import connection_details, consumer_fields

if TYPE_CHECKING:
    from ...model.overdue import Demand

WITHOUT_STATS = (
    "name", "vhost", "type", "durable", "auto_delete", "exclusive", "arguments", "node", "state",
    "policy", "operator_policy", "effective_policy_definition", "internal", "internal_owner",
)  # fmt: skip
"""The fields that are not statistics, which are returned even with `disable_stats`."""
FROM_MESSAGES = (
    "message_bytes", "messages_p", "messages_ram", "messages_ready_ram", "memory", "head_", "last_",
)  # fmt: skip
"""The prefixes of the fields that are complete only after the overdue jobs have arrived."""


def queue_fields(node: Node) -> Fields[BaseQueue]:
    """Return the fields of a queue in a list. They cache values, so use them for one request."""
    # Several consecutive fields need the sizes of the same queue.
    sizes = lru_cache(maxsize=1)(partial(queue_sizes, cache(unacked_by_queue)))

    def of_replicas(value: object) -> Callable[[BaseQueue], object]:
        return lambda queue: OMITTED if queue.kind == "classic" else value

    def messages_ram(queue: BaseQueue) -> int:
        absent = queue.ready_count - queue.message_count + sizes(queue).all.paged_out_count
        return _messages(queue) - absent

    def bytes_ram(queue: BaseQueue) -> int:
        return sizes(queue).all.total - sizes(queue).all.paged_out

    return {
        "name": lambda queue: queue.name,
        "vhost": lambda queue: queue.vhost.name,
        "type": lambda queue: queue.kind,
        "durable": lambda queue: queue.declaration.durable,
        "auto_delete": lambda queue: queue.declaration.auto_delete,
        "exclusive": lambda queue: queue.declaration.exclusive,
        "arguments": _arguments,
        "node": lambda _: node.name,
        "state": lambda _: "running",
        "internal": lambda _: False,
        "internal_owner": lambda _: False,
        "policy": _policy_name,
        "operator_policy": lambda queue: _policy_name(queue, operator=True),
        "effective_policy_definition": lambda queue: as_json(
            queue.vhost.policies.definition(queue.name, queue.kind)
        ),
        "leader": of_replicas(node.name),
        "members": of_replicas([node.name]),
        "online": of_replicas([node.name]),
        "delivery_limit": lambda queue: (
            queue.settings.delivery_limit if queue.kind == "quorum" else OMITTED
        ),
        "consumers": lambda queue: len(queue.consumers),
        "consumer_capacity": _capacity,
        "consumer_utilisation": _capacity,
        "exclusive_consumer_tag": lambda queue: _tag_of(queue, attrgetter("exclusive")),
        "single_active_consumer_tag": lambda queue: (
            _tag_of(queue, attrgetter("active")) if queue.settings.single_active_consumer else None
        ),
        **node.with_rates(queue_identity, TOTALS),
        "delayed_jobs": lambda queue: count_delayed_jobs(queue) or OMITTED,
        "messages_dropped": lambda queue: queue.dropped or OMITTED,
        "messages_dlx": lambda queue: queue.held_count if queue.kind == "quorum" else OMITTED,
        "message_bytes_dlx": lambda queue: (
            queue.held_bytes if isinstance(queue, QuorumQueue) else OMITTED
        ),
        "messages_ram": messages_ram,
        "messages_ready_ram": lambda queue: queue.message_count - sizes(queue).all.paged_out_count,
        "messages_unacknowledged_ram": unacked,
        "messages_paged_out": lambda queue: sizes(queue).all.paged_out_count,
        "messages_persistent": lambda queue: sizes(queue).all.persistent_count,
        "message_bytes": lambda queue: sizes(queue).all.total,
        "message_bytes_ready": lambda queue: sizes(queue).ready,
        "message_bytes_unacknowledged": lambda queue: sizes(queue).unacked,
        "message_bytes_ram": bytes_ram,
        "message_bytes_paged_out": lambda queue: sizes(queue).all.paged_out,
        "message_bytes_persistent": lambda queue: sizes(queue).all.persistent,
        "memory": lambda queue: ENTRY_BYTES * messages_ram(queue) + bytes_ram(queue),
        "head_message_timestamp": _head_timestamp,
        "idle_since": lambda queue: _idle_since(node, queue),
        "message_stats": lambda queue: node.message_stats(
            queue_identity(queue), {"publish": queue.enqueued, **queue_counts((queue,))}
        ),
    }


def _arguments(queue: BaseQueue) -> object:
    kind = {"x-queue-type": queue.kind} if queue.vhost.profile.untyped_is_classic else {}
    expires = (
        queue.declared_settings.expires
    )  # an MQTT client may have changed it since the declaration
    expiry = {} if expires is None else {"x-expires": expires}
    return as_json({**queue.declaration.arguments, **kind, **expiry})


def _policy_name(queue: BaseQueue, operator: bool = False) -> str | None:
    policy = queue.vhost.policies.match_queue(queue.name, queue.kind, operator)
    return None if policy is None else policy.name


def _messages(queue: BaseQueue) -> int:
    if queue.kind == "stream":
        return queue.message_count
    # Fast path for sorting 10,000 queues by this field: most have never had a message, which the
    # sequence number shows without a function call.
    if not queue.seq and queue.vhost.broker.overdue is None:
        return 0
    delivered = queue.delivered_manual_ack - queue.acked - queue.settled_without_ack
    return queue.ready_count + delivered + queue.held_count


TOTALS: dict[str, Callable[[BaseQueue], int]] = {
    "messages": _messages,
    "messages_ready": attrgetter("ready_count"),
    "messages_unacknowledged": unacked,
}


def _capacity(queue: BaseQueue) -> float:
    """Return 1.0 if a consumer can accept a message now, else 0.0. RabbitMQ averages over time."""
    return float(bool(queue.waiting))


def _tag_of(queue: BaseQueue, matches: Callable[[Consumer], object]) -> str | None:
    return next((each.tag for each in queue.consumers.all if matches(each)), None)


def _head_timestamp(queue: BaseQueue) -> object:
    """Return the `timestamp` property of the next message, if that message is in memory."""
    if not isinstance(queue, Queue):
        return None
    _, _, head = next(queue.ready.pieces(), (0, False, None))
    if head is None or isinstance(head, Page):
        return None
    return as_json(head.message.properties.timestamp)


def _idle_since(node: Node, queue: BaseQueue) -> str:
    """Return the time at which a request first saw the queue's counters at their current values."""
    events = (
        queue.seq
        + queue.enqueued
        + queue.delivered_manual_ack
        + queue.acked
        + queue.gets
        + queue.discarded
    )
    since = timedelta(milliseconds=node.rates.unchanged_since(queue_identity(queue), events))
    return (EPOCH + since).isoformat(timespec="milliseconds")


# -- Handlers


def _sampled_fields(request: ApiRequest) -> Fields[BaseQueue]:
    node = request.node
    return node.samples.with_samples(request.query, queue_identity, queue_fields(node))


def _demand(request: ApiRequest) -> Demand:
    reads_messages = selects(request, *FROM_MESSAGES) and not request.query_flag("disable_stats")
    return "all" if reads_messages else "count"


def _queues(request: ApiRequest) -> object:
    found: list[BaseQueue] = []
    for vhost in request.vhosts():
        vhost.release_overdue(demand=_demand(request))
        with vhost.lock:  # sorting names is four times as fast as sorting queues by a key
            found += [vhost.queues[name] for name in sorted(vhost.queues)]
    fields = _sampled_fields(request)
    if request.query_flag("disable_stats"):
        totals = TOTALS if request.query_flag("enable_queue_totals") else ()
        fields = {name: fields[name] for name in (*WITHOUT_STATS, *totals)}
    return paged(request, found, fields)


def _queue(request: ApiRequest) -> object:
    request.vhost().release_overdue(request.names["queue"], _demand(request))
    consumers = consumer_fields(request.node)
    more: Fields[BaseQueue] = {
        "owner_pid_details": lambda it: connection_details(it.owner) if it.owner else OMITTED,
        "consumer_details": lambda it: [row_of(consumers, each) for each in it.consumers.all],
        "job_counts": _job_counts,
        "last_ref": lambda it: str(last_ref(it)),
        "incoming": lambda _: [],
        "deliveries": lambda _: [],
    }
    return detailed(request, request.queue(), {**_sampled_fields(request), **more})


def _job_counts(queue: BaseQueue) -> object:
    parts = JobQueue.find(queue.vhost, queue.name)
    return parts.counts() if parts.has_own_parts else OMITTED


def _put(request: ApiRequest) -> object:
    with request.channel() as channel:
        name, body = request.names["queue"], request.body
        existed = name in channel.vhost.queues
        channel.declare_queue(
            name,
            durable=body.flag("durable"),
            auto_delete=body.flag("auto_delete"),
            arguments=body.amqp_table("arguments"),
        )
    return put_response(existed)


def _delete(request: ApiRequest) -> None:
    name = request.queue().name
    request.vhost().release_overdue(name)
    with request.channel() as channel, channel.lock:
        _check_as_seen(request)
        channel.delete_queue(name, request.query_flag("if-unused"), request.query_flag("if-empty"))


def _check_as_seen(request: ApiRequest) -> None:
    """Refuse to delete another incarnation than `ref` or `up_to`, or messages after `up_to`."""
    queue, query = request.queue(), request.query
    for name in query.keys() & {"ref", "up_to"}:
        (ref := Ref.parse(query[name])).check(queue)
        if name == "up_to" and _messages(queue) and last_number(queue) > ref.number:
            text = (
                f"queue '{queue.name}' was not deleted, because messages have arrived or returned"
            )
            raise ApiError(409, "conflict", text)


def _purge(request: ApiRequest) -> None:
    name = request.queue().name
    with request.channel() as channel:
        channel.purge_queue(name)


CONFIGURE = through_channel(Need("configure", "queue"))
PURGE = through_channel(Need("read", "queue"))
LISTS = (
    Resource("/queues", {"GET": _queues}, MANAGEMENT),
    Resource("/queues/{vhost}", {"GET": _queues}, MANAGEMENT),
)
RESOURCES = (
    Resource("/queues/detailed", {"GET": _queues}, MANAGEMENT),
    *LISTS,
    Resource("/queues/{vhost}/{queue}", {"GET": _queue}, MANAGEMENT),
    Resource("/queues/{vhost}/{queue}", {"PUT": _put, "DELETE": _delete}, CONFIGURE),
    Resource("/queues/{vhost}/{queue}/contents", {"DELETE": _purge}, PURGE),
)
