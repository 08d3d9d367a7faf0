"""`/api/bindings`, and the bindings of one queue or exchange: listing, making and deleting them."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Callable
from typing import NamedTuple
from urllib.parse import quote, quote_plus

from starlette.responses import Response

from ...model.exchanges import Binding, Exchange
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


def _bindings(request: ApiRequest, is_meant: Callable[[Binding], bool] = lambda _: True) -> object:
    found: list[BindingInVHost] = []
    for vhost in request.vhosts():
        with vhost.guard:
            exchanges = vhost.exchanges.values()
            meant = [
                binding for each in exchanges for binding in each.bindings if is_meant(binding)
            ]
        meant.sort(key=lambda each: (each.source.name, each.destination.name, each.routing_key))
        found += [BindingInVHost(vhost.name, binding) for binding in meant]
    return listed(request, found, FIELDS)


def _of_queue(request: ApiRequest) -> object:
    queue = request.queue()
    return _bindings(request, lambda binding: binding.destination is queue)


def _from_exchange(request: ApiRequest) -> object:
    exchange = request.exchange()
    return _bindings(request, lambda binding: binding.source is exchange)


def _to_exchange(request: ApiRequest) -> object:
    exchange = request.exchange()
    return _bindings(request, lambda binding: binding.destination is exchange)


def _ends(request: ApiRequest) -> tuple[str, str, str]:
    """The source, the type of the destination, and the destination that the path names."""
    if "queue" in request.names:
        return request.exchange_name(), "queue", request.names["queue"]
    return request.exchange_name(), "exchange", request.exchange_name("destination")


def _ends_of(binding: Binding) -> tuple[str, str, str]:
    return binding.source.name, _destination_type(binding), binding.destination.name


def _between(request: ApiRequest) -> object:
    ends = _ends(request)
    return _bindings(request, lambda binding: _ends_of(binding) == ends)


def _find(request: ApiRequest) -> Binding:
    exchange, ends, key = request.exchange(), _ends(request), request.names["key"]
    with request.broker.host.guard:
        for each in exchange.bindings:
            if _ends_of(each) == ends and _properties_key(each.routing_key, each.arguments) == key:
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
    source, kind, destination = _ends_of(binding)
    with request.channel() as channel:
        unbind = channel.unbind_queue if kind == "queue" else channel.unbind_exchange
        unbind(destination, source, binding.routing_key, binding.arguments)


TO_QUEUE = "/bindings/{vhost}/e/{exchange}/q/{queue}"
TO_EXCHANGE = "/bindings/{vhost}/e/{exchange}/e/{destination}"

RESOURCES = (
    Resource("/bindings", {"GET": _bindings}),
    Resource("/bindings/{vhost}", {"GET": _bindings}),
    Resource("/queues/{vhost}/{queue}/bindings", {"GET": _of_queue}),
    Resource("/exchanges/{vhost}/{exchange}/bindings/source", {"GET": _from_exchange}),
    Resource("/exchanges/{vhost}/{exchange}/bindings/destination", {"GET": _to_exchange}),
    Resource(TO_QUEUE, {"GET": _between, "POST": _bind}),
    Resource(TO_EXCHANGE, {"GET": _between, "POST": _bind}),
    Resource(TO_QUEUE + "/{key}", {"GET": _binding, "DELETE": _unbind}),
    Resource(TO_EXCHANGE + "/{key}", {"GET": _binding, "DELETE": _unbind}),
)
