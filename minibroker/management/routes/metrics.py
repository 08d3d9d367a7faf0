"""Metrics for Prometheus, with the names of RabbitMQ's: its dashboards and alerts work here, too.

What an object is measured by is a field of the HTTP API; the tables here say which. Source:
RabbitMQ documentation, "Monitoring with Prometheus and Grafana"; a running RabbitMQ 3.10 for names,
types and labels, `prometheus_rabbitmq_core_metrics_collector` for those of 4.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

from starlette.applications import Starlette
from starlette.datastructures import QueryParams
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from ...model.counts import SIZES, add_up, queue_counts, vhost_counts
from ...model.queues import KINDS
from ..node import Shown
from ..resource import Resource
from ..stats.rates import History
from .connections import channel_fields, connection_fields
from .nodes import attempts, node_fields
from .queues import queue_fields

if TYPE_CHECKING:
    from ...broker.broker import Broker
    from ...model.channel import Channel
    from ...model.counts import Counts
    from ...model.queues import BaseQueue
    from ...model.vhost import VHost
    from ..asked import Asked
    from ..lists import Fields

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
SIZE = "message_size_bytes"
"""The one histogram."""
PROTOCOL = "amqp091"
"""What all clients speak, as far as RabbitMQ has a word for it."""

SOME = 4096
"""Numbers that are looked up in one go: some 10 ms."""
SOME_OBJECTS = 256

Labels: TypeAlias = dict[str, str]

# What a kind of object is measured by: names of metrics, each with a field of the HTTP API. The
# outer names are RabbitMQ's families, by which `/metrics/detailed` is asked.
QUEUES: dict[str, dict[str, str]] = {
    "queue_coarse_metrics": {
        "queue_messages_ready": "messages_ready",
        "queue_messages_unacked": "messages_unacknowledged",
        "queue_messages": "messages",
    },
    "queue_consumer_count": {"queue_consumers": "consumers"},
    "queue_metrics": {
        "queue_consumers": "consumers",
        "queue_consumer_capacity": "consumer_capacity",
        "queue_consumer_utilisation": "consumer_utilisation",
        "queue_process_memory_bytes": "memory",
        "queue_messages_ram": "messages_ram",
        "queue_messages_ram_bytes": "message_bytes_ram",
        "queue_messages_ready_ram": "messages_ready_ram",
        "queue_messages_unacked_ram": "messages_unacknowledged_ram",
        "queue_messages_persistent": "messages_persistent",
        "queue_messages_persistent_bytes": "message_bytes_persistent",
        "queue_messages_bytes": "message_bytes",
        "queue_messages_ready_bytes": "message_bytes_ready",
        "queue_messages_unacked_bytes": "message_bytes_unacknowledged",
        "queue_messages_paged_out": "messages_paged_out",
        "queue_messages_paged_out_bytes": "message_bytes_paged_out",
        "queue_head_message_timestamp": "head_message_timestamp",
    },
}
CHANNELS = {
    "channel_metrics": {
        "channel_consumers": "consumer_count",
        "channel_messages_unacked": "messages_unacknowledged",
        "channel_messages_unconfirmed": "messages_unconfirmed",
        "channel_messages_uncommitted": "messages_uncommitted",
        "channel_acks_uncommitted": "acks_uncommitted",
        "channel_prefetch": "global_prefetch_count",
        "consumer_prefetch": "prefetch_count",
    }
}
CONNECTIONS = {
    "connection_coarse_metrics": {
        "connection_incoming_bytes_total": "recv_oct",
        "connection_outgoing_bytes_total": "send_oct",
    },
    "connection_metrics": {
        "connection_incoming_packets_total": "recv_cnt",
        "connection_outgoing_packets_total": "send_cnt",
        "connection_pending_packets": "send_pend",
        "connection_channels": "channels",
    },
}
NOT_ADDED = {"queue_consumer_capacity", "queue_head_message_timestamp"}
"""Of which a sum says nothing."""

# What happened to messages, by the names that `counts` has for it.
PUBLISHED = {
    "messages_published_total": "publish",
    "messages_confirmed_total": "confirm",
    "messages_unroutable_returned_total": "return_unroutable",
    "messages_unroutable_dropped_total": "drop_unroutable",
}
DELIVERED = {
    "get_ack_total": "get",
    "get_total": "get_no_ack",
    "get_empty_total": "get_empty",
    "messages_delivered_ack_total": "deliver",
    "messages_delivered_total": "deliver_no_ack",
    "messages_redelivered_total": "redeliver",
    "messages_acked_total": "ack",
}
GLOBAL_PUBLISHED = {
    "messages_received_total": "publish",
    "messages_received_confirm_total": "confirm",
    "messages_confirmed_total": "confirm",
    "messages_unroutable_returned_total": "return_unroutable",
    "messages_unroutable_dropped_total": "drop_unroutable",
}
GLOBAL_DELIVERED = {
    "messages_delivered_total": "deliver_get",
    "messages_delivered_consume_manual_ack_total": "deliver",
    "messages_delivered_consume_auto_ack_total": "deliver_no_ack",
    "messages_delivered_get_manual_ack_total": "get",
    "messages_delivered_get_auto_ack_total": "get_no_ack",
    "messages_get_empty_total": "get_empty",
    "messages_redelivered_total": "redeliver",
    "messages_acknowledged_total": "ack",
}
STRATEGIES = {"disabled": None, "at_most_once": "at-most-once", "at_least_once": "at-least-once"}
"""What becomes of messages that queues give up, with the words of `x-dead-letter-strategy`."""
DEATHS = {
    "classic": (("expired", "maxlen", "rejected"), ("disabled", "at_most_once")),
    "quorum": (("expired", "maxlen", "rejected", "delivery_limit"), tuple(STRATEGIES)),
}
"""By kind of queue: why it gives messages up, and what can become of them."""
NODE = {
    "alarms_free_disk_space_watermark": "disk_free_alarm",
    "alarms_memory_used_watermark": "mem_alarm",
    "disk_space_available_bytes": "disk_free",
    "disk_space_available_limit_bytes": "disk_free_limit",
    "process_max_fds": "fd_total",
    "process_open_fds": "fd_used",
    "process_resident_memory_bytes": "mem_used",
    "resident_memory_limit_bytes": "mem_limit",
}
CHURN = {
    "connections_opened_total": "connection_created",
    "connections_closed_total": "connection_closed",
    "channels_opened_total": "channel_created",
    "channels_closed_total": "channel_closed",
    "queues_declared_total": "queue_declared",
    "queues_created_total": "queue_created",
    "queues_deleted_total": "queue_deleted",
}


class Sample(NamedTuple):
    """One number."""

    name: str
    value: Any
    labels: Labels


class MonotonicSums:
    """Sums of counters, of which some go away: what they had counted stays in the sum.

    Prometheus takes a counter that falls for one that began anew, and adds all of it once more.
    """

    def __init__(self) -> None:
        self._last: dict[tuple[str, str], int] = {}
        self._gone: dict[tuple[str, str], int] = {}

    def __call__(self, sample: Sample) -> Sample:
        """The same, or as much more as has gone away."""
        if not sample.name.endswith("_total"):
            return sample
        series = sample.name, str(sample.labels)
        last = self._last.get(series, 0)
        self._last[series] = sample.value
        if sample.value < last:
            self._gone[series] = self._gone.get(series, 0) + last - sample.value
        return sample._replace(value=sample.value + self._gone.get(series, 0))


class Metrics:
    """What Prometheus is told of one broker."""

    def __init__(self, broker: Broker, shown: Shown | None = None) -> None:
        self._broker = broker
        self._shown = Shown(broker, History(broker)) if shown is None else shown
        self._growing = MonotonicSums()

    def aggregated(self) -> str:
        """`/metrics`: the broker as a whole."""
        hosts = self._hosts()
        with self._broker.host.guard:
            counts = add_up(map(vhost_counts, hosts))
        about_all = self._in_turns(chain(self._about_all(hosts, counts), _totals(hosts, counts)))
        found = [*about_all, *self._sums(hosts)]
        with self._broker.host.guard:
            return _written(map(self._growing, found), "rabbitmq_")

    def per_object(self) -> str:
        """`/metrics/per-object`: each queue, channel and connection by itself."""
        hosts = self._hosts()
        objects = _of_groups(self._groups(hosts, _queues(hosts)))
        with self._broker.host.guard:
            counts = add_up(map(vhost_counts, hosts))
        found = chain(self._about_all(hosts, counts), _shares(hosts), objects)
        return _written(self._in_turns(found), "rabbitmq_")

    def detailed(
        self, families: Collection[str], vhosts: Collection[str], queues: Collection[str]
    ) -> str:
        """`/metrics/detailed`: these families, of all virtual hosts and queues if none is said."""
        hosts = [each for each in self._hosts() if not vhosts or each.name in vhosts]
        found = [each for each in _queues(hosts) if not queues or each.name in queues]
        objects = self._in_turns(
            chain(
                _of_groups(self._groups(hosts, found, families)),
                _deliveries(found if "queue_delivery_metrics" in families else ()),
            )
        )
        cluster = self._in_turns(_cluster(hosts, families))
        return _written(objects, "rabbitmq_detailed_") + _written(cluster, "rabbitmq_cluster_")

    def _hosts(self) -> list[VHost]:
        with self._broker.host.guard:
            return list(self._broker.vhosts.values())

    def _in_turns(self, samples: Iterator[Sample]) -> Iterator[Sample]:
        """The samples. After some of them others may have the broker's lock."""
        while True:
            with self._broker.host.guard:
                some = list(islice(samples, SOME))
            if not some:
                return
            yield from some

    # -- the broker

    def _about_all(self, hosts: list[VHost], counts: Counts) -> Iterator[Sample]:
        connections = self._broker.connections()
        channels = [channel for each in connections for channel in each.channels]
        yield Sample("connections", len(connections), {})
        yield Sample("channels", len(channels), {})
        yield Sample("consumers", sum(len(each.consumers) for each in channels), {})
        yield Sample("queues", sum(len(each.queues) for each in hosts), {})
        yield Sample("erlang_uptime_seconds", self._shown.uptime() / 1000, {})
        fields = self._shown.fields(node_fields)
        for name, field in NODE.items():
            value: Any = fields[field](self._broker)
            yield Sample(name, int(value), {})
        for name, field in CHURN.items():
            yield Sample(name, getattr(self._broker.host.churn, field), {})
        yield from self._who()
        yield from self._attempts()
        yield from _by_protocol(hosts, channels, counts)
        yield from self._deaths()
        yield from _sizes(self._broker.host.sizes)

    def _who(self) -> Iterator[Sample]:
        version, node = self._shown.profile.version, self._shown.node
        yield Sample(
            "build_info",
            1,
            {
                "rabbitmq_version": version,
                "prometheus_plugin_version": version,
                "prometheus_client_version": version,
                "erlang_version": self._shown.python,
            },
        )
        yield Sample(
            "identity_info",
            1,
            {
                "rabbitmq_node": node,
                "rabbitmq_cluster": self._shown.cluster_name,
                "rabbitmq_cluster_permanent_id": self._shown.cluster_id,
                "rabbitmq_endpoint": "aggregated",
            },
        )

    def _attempts(self) -> Iterator[Sample]:
        """Attempts to log in."""
        for protocol, (failed, succeeded) in attempts(self._broker).items():
            labels = {"protocol": protocol}
            yield Sample("auth_attempts_total", failed + succeeded, labels)
            yield Sample("auth_attempts_succeeded_total", succeeded, labels)
            yield Sample("auth_attempts_failed_total", failed, labels)

    def _deaths(self) -> Iterator[Sample]:
        """Messages that queues gave up."""
        deaths = self._broker.host.deaths
        for kind, (reasons, strategies) in DEATHS.items():
            for reason in reasons:
                for strategy in strategies:
                    labels = {
                        "queue_type": f"rabbit_{kind}_queue",
                        "dead_letter_strategy": strategy,
                    }
                    count = deaths[kind, reason, STRATEGIES[strategy]]
                    yield Sample(f"global_messages_dead_lettered_{reason}_total", count, labels)
        # A letter is in its queues at once: each of them is confirmed.
        kind, strategy = "quorum", "at_least_once"
        confirmed = sum(deaths[kind, reason, STRATEGIES[strategy]] for reason in DEATHS[kind][0])
        labels = {"queue_type": f"rabbit_{kind}_queue", "dead_letter_strategy": strategy}
        yield Sample("global_messages_dead_lettered_confirmed_total", confirmed, labels)

    # -- objects

    def _groups(
        self, hosts: list[VHost], queues: list[BaseQueue], families: Collection[str] | None = None
    ) -> Iterator[Group]:
        """These queues, with all channels and connections, and the families of each, or all."""

        def chosen(tables: Mapping[str, dict[str, str]], fields: Fields[Any]) -> Fields[Any]:
            names = [name for name in tables if families is None or name in families]
            return {
                metric: fields[field] for name in names for metric, field in tables[name].items()
            }

        shown = self._shown
        yield Group(queues, chosen(QUEUES, shown.fields(queue_fields)), _queue_labels)
        connections = [each for host in hosts for each in self._broker.connections(host.name)]
        channels = [channel for each in connections for channel in each.channels]
        fields = shown.fields(channel_fields)
        name = fields["name"]
        yield Group(channels, chosen(CHANNELS, fields), lambda each: {"channel": str(name(each))})
        fields = shown.fields(connection_fields)
        yield Group(
            connections, chosen(CONNECTIONS, fields), lambda each: {"connection": each.address}
        )

    def _sums(self, hosts: list[VHost]) -> Iterator[Sample]:
        """Over all objects, also where there is none."""
        with self._broker.host.guard:
            used = [each for each in _queues(hosts) if _adds_something(each)]
            groups = list(self._groups(hosts, used))
        for objects, metrics, _ in groups:
            added = [(name, get) for name, get in metrics.items() if name not in NOT_ADDED]
            sums: dict[str, Any] = {name: 0 for name, _ in added}
            for begin in range(0, len(objects), SOME_OBJECTS):
                with self._broker.host.guard:
                    for each in objects[begin : begin + SOME_OBJECTS]:
                        for name, get in added:
                            value = get(each)
                            if isinstance(value, int | float):  # and not one that it does not have
                                sums[name] += value
            yield from (Sample(name, value, {}) for name, value in sums.items())


class Group(NamedTuple):
    """Objects of one kind, and what is told of them."""

    objects: Sequence[Any]
    metrics: Fields[Any]
    labels: Callable[[Any], Labels]


def _of_groups(groups: Iterable[Group]) -> Iterator[Sample]:
    for objects, metrics, labels in groups:
        for each in objects if metrics else ():
            place = labels(each)
            for name, get in metrics.items():
                value = get(each)
                if isinstance(value, int | float):  # and not one that it does not have
                    yield Sample(name, value, place)


def _queues(hosts: Iterable[VHost]) -> list[BaseQueue]:
    return [queue for host in hosts for queue in host.queues.values()]


def _adds_something(queue: BaseQueue) -> bool:
    """Whether any sum is another one without this queue: most of thousands are idle."""
    return bool(queue.message_count or queue.unacked or len(queue.consumers))


def _deliveries(queues: Iterable[BaseQueue]) -> Iterator[Sample]:
    for queue in queues:
        counts = queue_counts((queue,))
        for name, count in DELIVERED.items():
            yield Sample(f"queue_{name}", counts[count], _queue_labels(queue))


def _queue_labels(queue: BaseQueue) -> Labels:
    return {"vhost": queue.declaration.vhost, "queue": queue.name}


# -- what happened to messages since the broker began


def _routed(hosts: Iterable[VHost]) -> int:
    exchanges = [each for host in hosts for each in host.exchanges.values()]
    return sum(each.published + each.spread for each in exchanges)


def _totals(hosts: list[VHost], counts: Counts) -> Iterator[Sample]:
    yield Sample("queue_messages_published_total", _routed(hosts), {})
    for name, count in (PUBLISHED | DELIVERED).items():
        yield Sample(f"channel_{name}", counts.get(count, 0), {})


def _shares(hosts: list[VHost]) -> Iterator[Sample]:
    """The same by exchange and by queue; RabbitMQ has them by channel, too."""
    for host in hosts:
        for exchange in list(host.exchanges.values()):
            labels = {"vhost": host.name, "exchange": exchange.name}
            yield Sample("channel_messages_published_total", exchange.published, labels)
        for queue in list(host.queues.values()):
            counts, labels = queue_counts((queue,)), _queue_labels(queue)
            for name, count in DELIVERED.items():
                yield Sample(f"channel_{name}", counts[count], labels)


def _by_protocol(hosts: list[VHost], channels: list[Channel], counts: Counts) -> Iterator[Sample]:
    protocol = {"protocol": PROTOCOL}
    yield Sample("global_consumers", sum(len(each.consumers) for each in channels), protocol)
    yield Sample("global_publishers", sum(each.publishes for each in channels), protocol)
    yield Sample("global_messages_routed_total", _routed(hosts), protocol)
    for name, count in GLOBAL_PUBLISHED.items():
        yield Sample(f"global_{name}", counts.get(count, 0), protocol)
    for kind in KINDS:
        queues = [each for host in hosts for each in host.queues.values() if each.kind == kind]
        of_kind = queue_counts(queues)
        labels = {**protocol, "queue_type": f"rabbit_{kind}_queue"}
        for name, count in GLOBAL_DELIVERED.items():
            yield Sample(f"global_{name}", of_kind[count], labels)


def _sizes(sizes: list[int]) -> Iterator[Sample]:
    """How large published messages are; Prometheus wants to know how many are up to a size."""
    protocol, count = {"protocol": PROTOCOL}, 0
    for end, found in zip((*map(str, SIZES), "+Inf"), sizes, strict=False):
        count += found
        yield Sample(f"{SIZE}_bucket", count, {**protocol, "le": end})
    yield Sample(f"{SIZE}_sum", sizes[-1], protocol)
    yield Sample(f"{SIZE}_count", count, protocol)


def _cluster(hosts: Iterable[VHost], families: Collection[str]) -> Iterator[Sample]:
    for host in hosts:
        if "vhost_status" in families:
            yield Sample("vhost_status", 1, {"vhost": host.name})
        for exchange in list(host.exchanges.values()) if "exchange_bindings" in families else ():
            labels = {"vhost": host.name, "exchange": exchange.name, "type": exchange.type}
            yield Sample("exchange_bindings", len(exchange.bindings), labels)


# -- the text


def _written(samples: Iterable[Sample], prefix: str) -> str:
    """The samples in Prometheus' text format, those of one name together."""
    by_name: dict[str, list[str]] = {}
    for name, value, labels in samples:
        place = ",".join(f'{label}="{_escaped(text)}"' for label, text in labels.items())
        line = f"{prefix}{name}{{{place}}} {value}" if place else f"{prefix}{name} {value}"
        by_name.setdefault(SIZE if name.startswith(SIZE) else name, []).append(line)
    parts = []
    for name, lines in by_name.items():
        kind = "counter" if name.endswith("_total") else "gauge"
        if name == SIZE:
            kind = "histogram"
        parts += [f"# TYPE {prefix}{name} {kind}", *lines]
    return "".join(f"{part}\n" for part in parts)


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


# -- over HTTP


def _detailed(metrics: Metrics, query: QueryParams) -> str:
    return metrics.detailed(*(query.getlist(name) for name in ("family", "vhost", "queue")))


PATHS: dict[str, Callable[[Metrics, QueryParams], str]] = {
    "/metrics": lambda metrics, _: metrics.aggregated(),
    "/metrics/per-object": lambda metrics, _: metrics.per_object(),
    "/metrics/detailed": _detailed,
}


def app(broker: Broker) -> Starlette:
    """An application for a port of its own, where nobody logs in."""
    metrics = Metrics(broker)

    def route(path: str) -> Route:
        # No coroutine: Starlette calls it in a thread, as it waits for the broker.
        def answer(request: Request) -> Response:
            return Response(PATHS[path](metrics, request.query_params), media_type=CONTENT_TYPE)

        return Route(path, answer)

    return Starlette(routes=[route(path) for path in PATHS])


def beside_the_api(metrics: Metrics) -> list[Resource]:
    """The same beside the HTTP API, for who may look at the whole broker."""

    def resource(path: str) -> Resource:
        def answer(asked: Asked) -> Response:
            query = QueryParams(asked.query)
            return Response(PATHS[path](metrics, query), media_type=CONTENT_TYPE)

        return Resource(path, {"GET": answer}, needs="monitoring")

    return [resource(path) for path in PATHS]
