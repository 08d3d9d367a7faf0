"""`/api/exchanges`: listing, declaring and deleting them."""

from __future__ import annotations

from typing import NamedTuple

from ...model.counts import exchange_counts
from ...model.exchanges import Exchange
from ...model.vhost import VHost
from ..lists import detailed, paged
from ..node import Node
from ..request import ApiRequest, Resource, put_response
from ..to_json import LEFT_OUT, Fields, as_json


class ExchangeInVHost(NamedTuple):
    """An exchange does not know where it is."""

    vhost: VHost
    exchange: Exchange


def _fields(node: Node) -> Fields[ExchangeInVHost]:
    return {
        "name": lambda it: it.exchange.name,
        "vhost": lambda it: it.vhost.name,
        "type": lambda it: it.exchange.type,
        "durable": lambda it: it.exchange.durable,
        "auto_delete": lambda it: it.exchange.auto_delete,
        "internal": lambda it: it.exchange.internal,
        "arguments": lambda it: as_json(it.exchange.arguments),
        "policy": _policy_name,
        "message_stats": lambda it: node.message_stats(
            ("exchange", it.vhost.name, it.exchange.name), exchange_counts(it.exchange)
        ),
    }


def _policy_name(found: ExchangeInVHost) -> object:
    policy = found.vhost.policies.match_exchange(found.exchange.name)
    return LEFT_OUT if policy is None else policy.name


def _exchanges(request: ApiRequest) -> object:
    found = [
        ExchangeInVHost(vhost, exchange)
        for vhost in request.vhosts()
        for _, exchange in sorted(vhost.exchanges.items())
    ]
    return paged(request, found, _fields(request.node))


def _exchange(request: ApiRequest) -> object:
    found = ExchangeInVHost(request.vhost(), request.exchange())
    row = detailed(request, found, _fields(request.node))
    return row if "columns" in request.query else {**row, "incoming": [], "outgoing": []}


def _put(request: ApiRequest) -> object:
    with request.channel() as channel:
        name, body = request.exchange_name(), request.body
        was_there = name in channel.vhost.exchanges
        channel.declare_exchange(
            name,
            body.text("type", "direct"),
            durable=body.flag("durable"),
            auto_delete=body.flag("auto_delete"),
            internal=body.flag("internal"),
            arguments=body.table("arguments"),
        )
    return put_response(was_there)


def _delete(request: ApiRequest) -> None:
    exchange = request.exchange()
    with request.channel() as channel:
        channel.delete_exchange(exchange.name, request.asks_for("if-unused"))


RESOURCES = (
    Resource("/exchanges", {"GET": _exchanges}),
    Resource("/exchanges/{vhost}", {"GET": _exchanges}),
    Resource("/exchanges/{vhost}/{exchange}", {"GET": _exchange, "PUT": _put, "DELETE": _delete}),
)
