"""Exchanges and their bindings to queues and other exchanges."""

from __future__ import annotations

import base64
import hashlib
import json
from typing import TYPE_CHECKING
from urllib.parse import quote, quote_plus

from ...model.counts import exchange_counts
from ...model.exchanges import Exchange
from ..asked import not_found
from ..lists import LEFT_OUT, Fields, detailed, listed, paged
from ..node import as_json
from ..resource import Resource, created, put
from .queues import find_queue

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from ...model.exchanges import Binding
    from ...model.vhost import VHost
    from ...wire.fields import FieldValue
    from ..asked import Asked
    from ..node import Shown

DEFAULT = "amq.default"
"""How the exchange without a name is called in a path."""

Found = tuple["VHost", "Exchange"]
"""An exchange, and where it is."""


def exchange_fields(shown: Shown) -> Fields[Found]:
    """How an exchange is shown."""

    def stats(found: Found) -> object:
        vhost, exchange = found
        thing = "exchange", vhost.name, exchange.name
        return shown.stats(thing, exchange_counts(exchange)) or LEFT_OUT

    return {
        "name": lambda found: found[1].name,
        "vhost": lambda found: found[0].name,
        "type": lambda found: found[1].type,
        "durable": lambda found: found[1].durable,
        "auto_delete": lambda found: found[1].auto_delete,
        "internal": lambda found: found[1].internal,
        "arguments": lambda found: as_json(found[1].arguments),
        "policy": lambda found: shown.exchange_policy(*found),
        "message_stats": stats,
    }


def _exchanges(asked: Asked) -> object:
    found = [(vhost, each) for vhost in asked.vhosts() for each in list(vhost.exchanges.values())]
    found.sort(key=lambda each: (each[0].name, each[1].name))
    return paged(asked, found, asked.shown.fields(exchange_fields))


def name_of(asked: Asked, name: str = "exchange") -> str:
    """The name of an exchange that stands in the path."""
    return "" if asked.names[name] == DEFAULT else asked.names[name]


def find_exchange(asked: Asked, name: str = "exchange") -> Exchange:
    """The exchange of the path. Raises Refused."""
    found = asked.vhost.exchanges.get(name_of(asked, name))
    if found is None:
        raise not_found()
    return found


def _exchange(asked: Asked) -> object:
    found = asked.vhost, find_exchange(asked)
    both: dict[str, object] = {"incoming": [], "outgoing": []}
    shown = detailed(asked, found, asked.shown.fields(exchange_fields))
    return shown if "columns" in asked.query else {**shown, **both}


def _put(asked: Asked) -> object:
    name = name_of(asked)
    with asked.channel() as channel:
        was_there = name in asked.vhost.exchanges
        channel.declare_exchange(
            name,
            asked.text("type", "direct"),
            durable=asked.flag("durable", False),
            auto_delete=asked.flag("auto_delete", False),
            internal=asked.flag("internal", False),
            arguments=asked.table("arguments"),
        )
    return put(was_there)


def _delete(asked: Asked) -> None:
    find_exchange(asked)
    with asked.channel() as channel:
        channel.delete_exchange(name_of(asked), asked.asks_for("if-unused"))


FoundBinding = tuple["VHost", "Binding"]
"""A binding, and where it is."""


def properties_key(routing_key: str, arguments: Mapping[str, FieldValue]) -> str:
    """What tells a binding from others between the same two: its key, and a hash of arguments."""
    key = quote_plus(routing_key).replace("~", "%7E")
    if not arguments:
        return key or "~"
    said = json.dumps(as_json(arguments), sort_keys=True).encode()
    return f"{key}~{base64.urlsafe_b64encode(hashlib.sha256(said).digest()[:9]).decode()}"


def _key_of(binding: Binding) -> str:
    return properties_key(binding.routing_key, binding.arguments)


def binding_fields(_: Shown) -> Fields[FoundBinding]:
    """How a binding is shown."""
    return {
        "source": lambda found: found[1].source.name,
        "vhost": lambda found: found[0].name,
        "destination": lambda found: found[1].destination.name,
        "destination_type": lambda found: _kind_of(found[1]),
        "routing_key": lambda found: found[1].routing_key,
        "arguments": lambda found: as_json(found[1].arguments),
        "properties_key": lambda found: _key_of(found[1]),
    }


def _kind_of(binding: Binding) -> str:
    return "exchange" if isinstance(binding.destination, Exchange) else "queue"


def _shown(asked: Asked, vhosts: Iterable[VHost], is_meant: Callable[[Binding], bool]) -> object:
    found: list[FoundBinding] = []
    for vhost in vhosts:
        with vhost.guard:
            for exchange in vhost.exchanges.values():
                found += [(vhost, each) for each in exchange.bindings if is_meant(each)]
    found.sort(key=_order)
    return listed(asked, found, asked.shown.fields(binding_fields))


def _order(found: FoundBinding) -> tuple[str, ...]:
    vhost, binding = found
    return vhost.name, binding.source.name, binding.destination.name, binding.routing_key


def _bindings(asked: Asked) -> object:
    return _shown(asked, asked.vhosts(), lambda _: True)


def _of_queue(asked: Asked) -> object:
    queue = find_queue(asked)
    return _shown(asked, [asked.vhost], lambda binding: binding.destination is queue)


def _from_exchange(asked: Asked) -> object:
    exchange = find_exchange(asked)
    return _shown(asked, [asked.vhost], lambda binding: binding.source is exchange)


def _to_exchange(asked: Asked) -> object:
    exchange = find_exchange(asked)
    return _shown(asked, [asked.vhost], lambda binding: binding.destination is exchange)


def _is_between(asked: Asked, binding: Binding) -> bool:
    """Whether a binding has the two ends of the path."""
    kind = "queue" if "queue" in asked.names else "exchange"
    to = asked.names["queue"] if kind == "queue" else name_of(asked, "destination")
    ends = binding.source.name, _kind_of(binding), binding.destination.name
    return ends == (name_of(asked), kind, to)


def _between(asked: Asked) -> object:
    return _shown(asked, [asked.vhost], lambda binding: _is_between(asked, binding))


def _find(asked: Asked) -> Binding:
    vhost = asked.vhost
    exchange = vhost.exchanges.get(name_of(asked))
    with vhost.guard:
        for binding in () if exchange is None else exchange.bindings:
            if _is_between(asked, binding) and _key_of(binding) == asked.names["key"]:
                return binding
    raise not_found()


def _binding(asked: Asked) -> object:
    return detailed(asked, (asked.vhost, _find(asked)), asked.shown.fields(binding_fields))


def _bind(asked: Asked) -> object:
    source, to = name_of(asked), asked.names.get("queue") or name_of(asked, "destination")
    key, arguments = asked.text("routing_key", ""), asked.table("arguments")
    with asked.channel() as channel:
        bind = channel.bind_queue if "queue" in asked.names else channel.bind_exchange
        bind(to, source, key, arguments)
    return created(f"{quote(to, '')}/{quote(properties_key(key, arguments), '')}")


def _unbind(asked: Asked) -> None:
    binding = _find(asked)
    ends = binding.destination.name, binding.source.name, binding.routing_key, binding.arguments
    with asked.channel() as channel:
        if "queue" in asked.names:
            channel.unbind_queue(*ends)
        else:
            channel.unbind_exchange(*ends)


TO_QUEUE = "/bindings/{vhost}/e/{exchange}/q/{queue}"
TO_EXCHANGE = "/bindings/{vhost}/e/{exchange}/e/{destination}"

RESOURCES = (
    Resource("/exchanges", {"GET": _exchanges}),
    Resource("/exchanges/{vhost}", {"GET": _exchanges}),
    Resource("/exchanges/{vhost}/{exchange}", {"GET": _exchange, "PUT": _put, "DELETE": _delete}),
    Resource("/bindings", {"GET": _bindings}),
    Resource("/bindings/{vhost}", {"GET": _bindings}),
    Resource("/queues/{vhost}/{queue}/bindings", {"GET": _of_queue}),
    Resource("/exchanges/{vhost}/{exchange}/bindings/source", {"GET": _from_exchange}),
    Resource("/exchanges/{vhost}/{exchange}/bindings/destination", {"GET": _to_exchange}),
    Resource(TO_QUEUE, {"GET": _between, "POST": _bind}),
    Resource(TO_EXCHANGE, {"GET": _between, "POST": _bind}),
    Resource(f"{TO_QUEUE}/{{key}}", {"GET": _binding, "DELETE": _unbind}),
    Resource(f"{TO_EXCHANGE}/{{key}}", {"GET": _binding, "DELETE": _unbind}),
)
