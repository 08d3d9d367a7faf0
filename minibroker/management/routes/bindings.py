"""`/api/bindings`, and the bindings of one queue or exchange: listing, making and deleting them."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple
from urllib.parse import quote, quote_plus

from starlette.responses import Response

from ...model.exchanges import Binding, Destination, Exchange
from ...model.vhost import VHost
from ...wire.fields import Table
from ..lists import detailed, listed
from ..refusals import not_found
from ..request import ApiRequest, Resource
from ..to_json import Fields, as_json


class BindingInVHost(NamedTuple):
    """A binding does not know where it is."""

    vhost: str
    binding: Binding


FIELDS: Fields[BindingInVHost] = {
    "source": lambda it: it.binding.source.name,
    "vhost": lambda it: it.vhost,
    "destination": lambda it: it.binding.destination.name,
    "destination_type": lambda it: _destination_type(it.binding),
    "routing_key": lambda it: it.binding.routing_key,
    "arguments": lambda it: as_json(it.binding.arguments),
    "properties_key": lambda it: _properties_key(it.binding.routing_key, it.binding.arguments),
}


def _destination_type(binding: Binding) -> str:
    return "exchange" if isinstance(binding.destination, Exchange) else "queue"


def _properties_key(routing_key: str, arguments: Table) -> str:
    """What tells a binding from others between the same two: its key, and a hash of arguments."""
    key = quote_plus(routing_key).replace("~", "%7E")
    if not arguments:
        return key or "~"
    text = json.dumps(as_json(arguments), sort_keys=True).encode()
    return f"{key}~{base64.urlsafe_b64encode(hashlib.sha256(text).digest()[:9]).decode()}"


def _bindings(request: ApiRequest, find: Callable[[VHost], Iterable[Binding]]) -> object:
    found: list[BindingInVHost] = []
    for vhost in request.vhosts():
        with vhost.guard:
            meant = list(find(vhost))
        meant.sort(key=lambda each: (each.source.name, each.destination.name, each.routing_key))
        found += [BindingInVHost(vhost.name, binding) for binding in meant]
    return listed(request, found, FIELDS)


def _all(request: ApiRequest) -> object:
    def find(vhost: VHost) -> list[Binding]:
        return [binding for each in vhost.exchanges.values() for binding in each.bindings]

    return _bindings(request, find)


def _to(destination: Destination, vhost: VHost) -> list[Binding]:
    exchanges = vhost.exchanges.values()
    return [binding for each in exchanges for binding in each.bindings_to(destination)]


def _to_queue(request: ApiRequest) -> object:
    return _bindings(request, partial(_to, request.queue()))


def _to_exchange(request: ApiRequest) -> object:
    return _bindings(request, partial(_to, request.exchange()))


def _from_exchange(request: ApiRequest) -> object:
    exchange = request.exchange()
    return _bindings(request, lambda _: exchange.bindings)


def _ends(request: ApiRequest) -> tuple[str, str, str]:
    """The source, the type of the destination, and the destination that the path names."""
    if "queue" in request.names:
        return request.exchange_name(), "queue", request.names["queue"]
    return request.exchange_name(), "exchange", request.exchange_name("destination")


def _with_ends(request: ApiRequest, vhost: VHost) -> list[Binding]:
    """The bindings between the two that the path names. Under the lock."""
    source, kind, name = _ends(request)
    exchange = vhost.exchanges.get(source)
    destination = vhost.queues.get(name) if kind == "queue" else vhost.exchanges.get(name)
    return [] if exchange is None or destination is None else exchange.bindings_to(destination)


def _between(request: ApiRequest) -> object:
    return _bindings(request, partial(_with_ends, request))


def _find(request: ApiRequest) -> Binding:
    vhost = request.vhost()
    with vhost.guard:
        for each in _with_ends(request, vhost):
            if _properties_key(each.routing_key, each.arguments) == request.names["key"]:
                return each
    raise not_found()


def _binding(request: ApiRequest) -> object:
    return detailed(request, BindingInVHost(request.names["vhost"], _find(request)), FIELDS)


def _bind(request: ApiRequest) -> object:
    source, kind, destination = _ends(request)
    key, arguments = request.body.text("routing_key", ""), request.body.table("arguments")
    with request.channel() as channel:
        bind = channel.bind_queue if kind == "queue" else channel.bind_exchange
        bind(destination, source, key, arguments)
    location = f"{quote(destination, '')}/{quote(_properties_key(key, arguments), '')}"
    return Response(status_code=201, headers={"location": location})


def _unbind(request: ApiRequest) -> None:
    binding = _find(request)
    source, kind, destination = _ends(request)
    with request.channel() as channel:
        unbind = channel.unbind_queue if kind == "queue" else channel.unbind_exchange
        unbind(destination, source, binding.routing_key, binding.arguments)


TO_QUEUE = "/bindings/{vhost}/e/{exchange}/q/{queue}"
TO_EXCHANGE = "/bindings/{vhost}/e/{exchange}/e/{destination}"

RESOURCES = (
    Resource("/bindings", {"GET": _all}),
    Resource("/bindings/{vhost}", {"GET": _all}),
    Resource("/queues/{vhost}/{queue}/bindings", {"GET": _to_queue}),
    Resource("/exchanges/{vhost}/{exchange}/bindings/source", {"GET": _from_exchange}),
    Resource("/exchanges/{vhost}/{exchange}/bindings/destination", {"GET": _to_exchange}),
    Resource(TO_QUEUE, {"GET": _between, "POST": _bind}),
    Resource(TO_EXCHANGE, {"GET": _between, "POST": _bind}),
    Resource(TO_QUEUE + "/{key}", {"GET": _binding, "DELETE": _unbind}),
    Resource(TO_EXCHANGE + "/{key}", {"GET": _binding, "DELETE": _unbind}),
)
