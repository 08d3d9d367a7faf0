"""`/api/exchanges` and `/api/bindings`: list, create and delete."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, quote_plus, unquote_plus

from ...model.exchanges import Binding, DelayedExchange, Exchange
from ...model.statistics import exchange_counts
from ...model.vhost import VHost
from ...wire.fields import Table
from ..errors import not_found
from ..lists import detailed, listed, paged
from ..permissions import MANAGEMENT, Need, through_channel
from ..request import ApiRequest, ApiResponse, Resource, put_response
from ..samples import exchange_identity
from ..to_json import OMITTED, Fields, Row, as_json, binding_row


class ExchangeInVHost(NamedTuple):
    """An exchange paired with its virtual host, to which the exchange has no reference."""

    vhost: VHost
    exchange: Exchange


def _fields(request: ApiRequest) -> Fields[ExchangeInVHost]:
    node = request.node
    fields: Fields[ExchangeInVHost] = {
        "name": lambda it: it.exchange.name,
        "vhost": lambda it: it.vhost.name,
        "type": lambda it: it.exchange.type,
        "durable": lambda it: it.exchange.durable,
        "auto_delete": lambda it: it.exchange.auto_delete,
        "internal": lambda it: it.exchange.internal,
        "arguments": lambda it: as_json(it.exchange.arguments),
        "policy": _policy_name,
        "messages_delayed": lambda it: (
            it.exchange.held if isinstance(it.exchange, DelayedExchange) else OMITTED
        ),
        "message_stats": lambda it: node.message_stats(
            exchange_identity(*it), exchange_counts(it.exchange)
        ),
    }
    return node.samples.with_samples(request.query, lambda it: exchange_identity(*it), fields)


def _policy_name(found: ExchangeInVHost) -> object:
    policy = found.vhost.policies.match_exchange(found.exchange.name)
    return OMITTED if policy is None else policy.name


def _exchanges(request: ApiRequest) -> object:
    found = [
        ExchangeInVHost(vhost, exchange)
        for vhost in request.vhosts()
        for _, exchange in sorted(vhost.exchanges.items())
    ]
    return paged(request, found, _fields(request))


def _exchange(request: ApiRequest) -> object:
    found = ExchangeInVHost(request.vhost(), request.exchange())
    row = detailed(request, found, _fields(request))
    return row if "columns" in request.query else {**row, "incoming": [], "outgoing": []}


def _put(request: ApiRequest) -> object:
    with request.channel() as channel:
        name, body = request.exchange_name(), request.body
        existed = name in channel.vhost.exchanges
        channel.declare_exchange(
            name,
            body.text("type", "direct"),
            durable=body.flag("durable"),
            auto_delete=body.flag("auto_delete"),
            internal=body.flag("internal"),
            arguments=body.amqp_table("arguments"),
        )
    return put_response(existed)


def _delete(request: ApiRequest) -> None:
    exchange = request.exchange()
    with request.channel() as channel:
        channel.delete_exchange(exchange.name, request.query_flag("if-unused"))


# -- Bindings


def _properties_key(routing_key: str, arguments: Table) -> str:
    """Return a binding's ID among those with the same ends: its routing key and argument hash."""
    key = quote_plus(routing_key).replace("~", "%7E")
    return f"{key}~{_hash_of(arguments)}" if arguments else key or "~"


def _hash_of(arguments: Table) -> str:
    if not arguments:
        return ""
    text = json.dumps(as_json(arguments), sort_keys=True).encode()
    return base64.urlsafe_b64encode(hashlib.sha256(text).digest()[:9]).decode()


def _binding_row(vhost: VHost, binding: Binding) -> Row:
    key = _properties_key(binding.routing_key, binding.arguments)
    return {**binding_row(vhost, binding), "properties_key": key}


def _bindings(request: ApiRequest, find: Callable[[VHost], Iterable[Binding]]) -> object:
    rows: list[Row] = []
    for vhost in request.vhosts():
        with vhost.lock:
            found = list(find(vhost))
        found.sort(key=lambda each: (each.source.name, each.destination.name, each.routing_key))
        rows += [_binding_row(vhost, binding) for binding in found]
    return listed(request, rows)


def _all_bindings(request: ApiRequest) -> object:
    def find(vhost: VHost) -> list[Binding]:
        return [binding for each in vhost.exchanges.values() for binding in each.bindings]

    return _bindings(request, find)


def _to_destination(request: ApiRequest) -> object:
    end = request.queue() if "queue" in request.names else request.exchange()

    def find(vhost: VHost) -> list[Binding]:
        return [binding for each in vhost.exchanges.values() for binding in each.bindings_to(end)]

    return _bindings(request, find)


def _from_exchange(request: ApiRequest) -> object:
    exchange = request.exchange()
    return _bindings(request, lambda _: exchange.bindings)


def _ends(request: ApiRequest) -> tuple[str, str, str]:
    """Return the source, destination type and destination named in the path."""
    if "queue" in request.names:
        return request.exchange_name(), "queue", request.names["queue"]
    return request.exchange_name(), "exchange", request.exchange_name("destination")


def _with_ends(request: ApiRequest, vhost: VHost) -> list[Binding]:
    """Return the bindings between the path's source and destination. Hold the broker's lock."""
    source, kind, name = _ends(request)
    exchange = vhost.exchanges.get(source)
    destination = vhost.queues.get(name) if kind == "queue" else vhost.exchanges.get(name)
    return [] if exchange is None or destination is None else exchange.bindings_to(destination)


def _between(request: ApiRequest) -> object:
    return _bindings(request, partial(_with_ends, request))


def _find_binding(request: ApiRequest) -> Binding:
    """Return the binding that the path's `properties_key` identifies.

    The key is decoded a second time, as in RabbitMQ. Clients therefore find `a.#` whether they
    quote the listed key (`a.%2523`) or not (`a.%23`).
    """
    quoted, _, argument_hash = request.names["key"].partition("~")
    vhost, routing_key = request.vhost(), unquote_plus(quoted)
    with vhost.lock:
        candidates = list(_with_ends(request, vhost))
    for each in candidates:
        if each.routing_key == routing_key and _hash_of(each.arguments) == argument_hash:
            return each
    raise not_found()


def _binding(request: ApiRequest) -> object:
    return detailed(request, _binding_row(request.vhost(), _find_binding(request)))


def _bind(request: ApiRequest) -> object:
    source, kind, destination = _ends(request)
    key, arguments = request.body.text("routing_key", ""), request.body.amqp_table("arguments")
    with request.channel() as channel:
        bind = channel.bind_queue if kind == "queue" else channel.bind_exchange
        bind(destination, source, key, arguments)
    location = f"{quote(destination, '')}/{quote(_properties_key(key, arguments), '')}"
    return ApiResponse(201, headers={"location": location})


def _unbind(request: ApiRequest) -> None:
    binding = _find_binding(request)
    source, kind, destination = _ends(request)
    with request.channel() as channel:
        unbind = channel.unbind_queue if kind == "queue" else channel.unbind_exchange
        unbind(destination, source, binding.routing_key, binding.arguments)


def _binding_resources(end: str, write: Need) -> list[Resource]:
    path = "/bindings/{vhost}/e/{exchange}/" + end
    may_bind = through_channel(write, Need("read", "exchange"))
    return [
        Resource(path, {"GET": _between}, MANAGEMENT),
        Resource(path, {"POST": _bind}, may_bind),
        Resource(path + "/{key}", {"GET": _binding}, MANAGEMENT),
        Resource(path + "/{key}", {"DELETE": _unbind}, may_bind),
    ]


EXCHANGE = "/exchanges/{vhost}/{exchange}"
CONFIGURE = through_channel(Need("configure", "exchange"))
RESOURCES = (
    Resource("/exchanges", {"GET": _exchanges}, MANAGEMENT),
    Resource("/exchanges/{vhost}", {"GET": _exchanges}, MANAGEMENT),
    Resource(EXCHANGE, {"GET": _exchange}, MANAGEMENT),
    Resource(EXCHANGE, {"PUT": _put, "DELETE": _delete}, CONFIGURE),
    Resource("/bindings", {"GET": _all_bindings}, MANAGEMENT),
    Resource("/bindings/{vhost}", {"GET": _all_bindings}, MANAGEMENT),
    Resource("/queues/{vhost}/{queue}/bindings", {"GET": _to_destination}, MANAGEMENT),
    Resource(EXCHANGE + "/bindings/source", {"GET": _from_exchange}, MANAGEMENT),
    Resource(EXCHANGE + "/bindings/destination", {"GET": _to_destination}, MANAGEMENT),
    *_binding_resources("q/{queue}", Need("write", "queue")),
    *_binding_resources("e/{destination}", Need("write", "destination")),
)
