"""The `/management` node: requests that declare, bind, purge, delete and refresh a token.

A client attaches two links with the same name, one for requests and one for responses. Source:
OASIS "AMQP Link Pairing 1.0" and "HTTP over AMQP 1.0"; RabbitMQ's `rabbit_amqp_management`.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Callable
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, quote, unquote
from zlib import crc32

from ...core.broker import CoreBroker
from ...errors import (
    AccessRefused,
    AMQPError,
    CommandInvalid,
    NotAllowed,
    NotFound,
    PreconditionFailed,
)
from ...model.channel import Channel
from ...model.exchanges import Binding, check_type
from ...wire.amqp import encode_table
from ...wire.amqp1.records import Attach, Flow, MessageProperties
from ...wire.amqp1.sections import APPLICATION, VALUE, read, section
from ...wire.amqp1.values import Array, Described, UnsignedLong, decode
from ...wire.typed_values import UnsignedInt
from ..node_name import node_name
from .addresses import MAX_ADDRESS, find_queue
from .conditions import INVALID_FIELD, PRECONDITION_FAILED, ConditionError
from .consumer import OutgoingLink
from .conversion import from_field, to_field
from .publisher import IncomingLink
from .session import SETTLED, Session
from .unsettled import SERIAL_MODULUS

_BINDING = re.compile(
    r"src=([0-9A-Za-z\-._~%]+);dst([eq])=([0-9A-Za-z\-._~%]+);"
    r"key=([0-9A-Za-z\-._~%]*);args=([0-9A-Za-z\-_]*)"
)


def _check_paired(asked: Attach) -> None:
    if (asked.properties or {}).get("paired") is not True:
        raise ConditionError(
            INVALID_FIELD, "Link property 'paired' is not set to boolean value 'true'"
        )


class ResponseLink(OutgoingLink):
    """The link that carries management responses to the client."""

    def __init__(self, session: Session, asked: Attach) -> None:
        _check_paired(asked)
        super().__init__(session, asked)

    def flow(self, record: Flow) -> None:
        """Handle a `flow` frame: update the credit for responses."""
        if record.link_credit is not None:
            self.update_credit(record)
        if record.drain:
            self.exhaust_credit()
        if record.drain or record.echo:
            self.report_flow(0, bool(record.drain))

    def check_credit(self) -> None:
        """Raise `ConditionError` unless there is credit for a response."""
        if not self._credit:
            raise ConditionError(
                PRECONDITION_FAILED, "insufficient credit on the response link for this request"
            )

    def spend_credit(self) -> None:
        """Use one credit for a response."""
        self._credit -= 1
        self._count = (self._count + 1) % SERIAL_MODULUS


class RequestLink(IncomingLink):
    """The link that carries management requests from the client."""

    credit_max = 8

    def __init__(self, session: Session, asked: Attach) -> None:
        _check_paired(asked)
        if asked.snd_settle_mode != SETTLED:
            raise ConditionError(
                INVALID_FIELD, "the request link must use snd-settle-mode 'settled'"
            )
        super().__init__(session, asked)

    def handle_message(self, data: bytes, delivery: int, settled: bool) -> None:
        """Execute a request and send the response on the paired link."""
        same_name = (each for each in self.session.links.values() if each.name == self.name)
        pair = next((each for each in same_name if isinstance(each, ResponseLink)), None)
        if pair is None:
            text = "received transfer on half open management link pair"
            raise ConditionError(PRECONDITION_FAILED, text)
        self.session.check_backlog()
        request = read(data)
        request_properties = request.properties
        body = None if request.is_data else decode(request.body)[0]
        value = body.value if isinstance(body, Described) else request.body or None
        pair.check_credit()
        status, answer = _execute(
            self.session, request_properties.subject or "", request_properties.to or "", value
        )
        pair.spend_credit()
        response_properties = MessageProperties(
            subject=str(status), correlation_id=request_properties.message_id
        )
        rest = section(APPLICATION, {"http:response": "1.1"}) + section(VALUE, answer)
        response = response_properties.encoded() + rest
        self.session.connection.reply_bytes += len(response)
        self.session.send(pair, 0, True, response)


class Request(NamedTuple):
    """The argument of a route handler. An `AMQPError` from the handler becomes the status code."""

    broker: CoreBroker
    channel: Channel
    name: str
    """The path segment after the resource type, such as the queue name."""
    query: dict[str, str]
    body: Any


def _execute(session: Session, method: str, target: str, body: Any) -> tuple[int, Any]:
    """Run a request and return the status code and body of its response."""
    if len(target) > MAX_ADDRESS:
        return 400, f"the request's address is longer than {MAX_ADDRESS} characters"
    path, _, query = target.partition("?")
    kind, _, rest = path.lstrip("/").partition("/")
    name, *further = rest.split("/")
    shape = "/".join([kind, *(["NAME"] if name else []), *further])
    handle = _ROUTES.get(f"{method} /{shape}") or _ROUTES.get(f"{method} {path}")
    if handle is None:
        return 400, f"unsupported management request: {method} {target}"
    name = name if kind == "bindings" else unquote(name)
    parameters = dict(parse_qsl(query, keep_blank_values=True))
    try:
        return handle(Request(session.connection.broker, session.model, name, parameters, body))
    except NotFound as error:
        return 404, str(error)
    except PreconditionFailed as error:
        return (400 if error._is_invalid_property else 409), str(error)
    except AMQPError as error:
        return (403 if error.reply_code == 403 else 400), str(error)


def _fields(request: Request, resource: str, defaults: dict[str, Any]) -> dict[str, Any]:
    """Validate a request body and fill in defaults, whose types are the required field types."""
    if not isinstance(request.body, dict):
        raise CommandInvalid(f"bad {resource}: the request body must be a map")
    fields = dict(defaults)
    for name, value in request.body.items():
        kind = type(defaults[name]) if name in defaults else None
        if kind is None or not isinstance(value, kind):
            raise CommandInvalid(f"bad {resource} property {name}: {value!r:.100}")
        fields[str(name)] = to_field(value)
    return fields


# -- Queues


def _get_queue(request: Request) -> tuple[int, Any]:
    vhost = request.channel.vhost
    name = request.name
    request.channel.connection._await_overdue(name, "count")
    queue = vhost.replies[name] if name in vhost.replies else find_queue(vhost, name)
    declared, kind = queue.declaration, queue.kind
    arguments = {"x-queue-type": kind, **declared.arguments}
    return 200, {
        "message_count": UnsignedLong(queue.ready_count),
        "consumer_count": UnsignedInt(len(queue.consumers)),
        "name": queue.name,
        "vhost": vhost.name,
        "durable": from_field(declared.durable),
        "auto_delete": from_field(declared.auto_delete),
        "exclusive": from_field(declared.exclusive),
        "type": kind,
        "arguments": {name: from_field(value) for name, value in arguments.items()},
        "leader": node_name(),
        "replicas": Array([node_name()]),
    }


def _put_queue(request: Request) -> tuple[int, Any]:
    _check_name(request.name, "queue")
    known = {"durable": True, "exclusive": False, "auto_delete": False, "arguments": {}}
    fields = _fields(request, "queue", known)
    existed = request.name in request.channel.vhost.queues
    request.channel.declare_queue(request.name, **fields)
    return (200 if existed else 201), _get_queue(request)[1]


def _delete_queue(request: Request) -> tuple[int, Any]:
    _check_name(request.name, "queue")
    return 200, {"message_count": UnsignedLong(request.channel.delete_queue(request.name))}


def _purge_queue(request: Request) -> tuple[int, Any]:
    _check_name(request.name, "queue")
    return 200, {"message_count": UnsignedLong(request.channel.purge_queue(request.name))}


def _check_name(name: str, resource: str) -> None:
    """Reject names that AMQP 0-9-1 would reinterpret: an empty queue name, or one with CR or LF."""
    if not name and resource == "queue":
        raise CommandInvalid("queue with empty name not allowed")
    if "\n" in name or "\r" in name:
        raise CommandInvalid(
            f"Bad name '{name}': line feed and carriage return characters not allowed"
        )


# -- Exchanges


def _put_exchange(request: Request) -> tuple[int, Any]:
    _check_name(request.name, "exchange")
    known = {
        "durable": True, "auto_delete": False, "type": "direct", "internal": False, "arguments": {},
    }  # fmt: skip
    fields = _fields(request, "exchange", known)
    try:
        check_type(fields["type"], request.channel.vhost.profile)
    except AMQPError as error:
        raise CommandInvalid(str(error)) from None
    request.channel.declare_exchange(request.name, **fields)
    return 204, None


def _delete_exchange(request: Request) -> tuple[int, Any]:
    _check_name(request.name, "exchange")
    request.channel.delete_exchange(request.name)
    return 204, None


# -- Bindings


def _post_binding(request: Request) -> tuple[int, Any]:
    known = {"source": "", "binding_key": "", "arguments": {}}
    to_queue = isinstance(request.body, dict) and "destination_queue" in request.body
    kind = "destination_queue" if to_queue else "destination_exchange"
    fields = _fields(request, "binding", {**known, kind: ""})
    _check_name(fields["source"], "exchange")
    _check_name(fields[kind], kind.removeprefix("destination_"))
    channel = request.channel
    bind = channel.bind_queue if to_queue else channel.bind_exchange
    try:
        bind(fields[kind], fields["source"], fields["binding_key"], fields["arguments"])
    except NotFound as error:
        raise CommandInvalid(str(error)) from None
    return 204, None


def _get_bindings(request: Request) -> tuple[int, Any]:
    query = request.query
    if "dste" not in query and "dstq" not in query:
        raise CommandInvalid(f"missing 'dste' or 'dstq' in query: {query}")
    kind = "e" if "dste" in query else "q"
    found = _bindings(request.channel, query.get("src", ""), kind, query[f"dst{kind}"])
    return 200, [
        _describe(each, kind) for each in found if each.routing_key == query.get("key", "")
    ]


def _delete_binding(request: Request) -> tuple[int, Any]:
    match = _BINDING.fullmatch(request.name)
    if match is None:
        raise CommandInvalid(f"bad binding path segment '{request.name}'")
    source, kind, destination, key, arguments = match.groups()
    channel, key = request.channel, unquote(key)
    for each in _bindings(channel, unquote(source), kind, unquote(destination)):
        if each.routing_key == key and _hash(each) == arguments:
            unbind = channel.unbind_queue if kind == "q" else channel.unbind_exchange
            unbind(each.destination.name, each.source.name, key, each.arguments)
    return 204, None


def _bindings(channel: Channel, source: str, kind: str, destination: str) -> list[Binding]:
    vhost = channel.vhost
    exchange = vhost.exchanges.get(source)
    ends: dict[str, Any] = vhost.queues if kind == "q" else vhost.exchanges
    end = ends.get(destination)
    if exchange is None or end is None:
        return []
    return exchange.bindings_to(end)


def _hash(binding: Binding) -> str:
    """Return a hash that distinguishes bindings that differ only in their arguments."""
    if not binding.arguments:
        return ""
    number = crc32(encode_table(binding.arguments))
    return urlsafe_b64encode(number.to_bytes(4, "big")).decode().rstrip("=")


def _describe(binding: Binding, kind: str) -> dict[str, Any]:
    source, destination, key = (
        quote(each, safe="")
        for each in (binding.source.name, binding.destination.name, binding.routing_key)
    )
    return {
        "source": binding.source.name,
        "destination_queue" if kind == "q" else "destination_exchange": binding.destination.name,
        "binding_key": binding.routing_key,
        "arguments": {name: from_field(value) for name, value in binding.arguments.items()},
        "location": f"/bindings/src={source};dst{kind}={destination};key={key};"
        f"args={_hash(binding)}",
    }


# -- Authentication


def _put_token(request: Request) -> tuple[int, Any]:
    """Reload the user's permissions. As with RabbitMQ's internal users, any token is accepted."""
    if not isinstance(request.body, bytes):
        raise CommandInvalid("bad token: the request body must be binary")
    connection = request.channel.connection
    try:
        request.broker._refresh_access(connection)
    except NotAllowed as error:  # the user has lost access to the virtual host
        connection.close(AccessRefused(str(error)))
    return 204, None


_ROUTES: dict[str, Callable[[Request], tuple[int, Any]]] = {
    "GET /queues/NAME": _get_queue,
    "PUT /queues/NAME": _put_queue,
    "DELETE /queues/NAME": _delete_queue,
    "DELETE /queues/NAME/messages": _purge_queue,
    "PUT /exchanges/NAME": _put_exchange,
    "DELETE /exchanges/NAME": _delete_exchange,
    "POST /bindings": _post_binding,
    "GET /bindings": _get_bindings,
    "DELETE /bindings/NAME": _delete_binding,
    "PUT /auth/tokens": _put_token,
}
"""Request handlers by HTTP method and path pattern."""
