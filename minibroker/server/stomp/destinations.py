"""Maps STOMP destinations to exchanges, routing keys and queue declarations, and back."""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from contextlib import suppress
from functools import lru_cache
from hashlib import md5
from typing import NamedTuple

from ...model.channel import Channel
from ...model.declare import MAX_NAME_BYTES
from ...wire.fields import short
from ...wire.stomp import Headers, STOMPError, encode_text
from .conversion import BOOLEANS, REPLY_QUEUE, invalid_value, queue_arguments

TOPIC_EXCHANGE = "amq.topic"
_PREFIX = re.compile(r"/(exchange|queue|topic|temp-queue|amq/queue)(?=/|\Z)")
_KIND_NAMES = {"temp-queue": "temp_queue", "amq/queue": "amqqueue"}
_TO_ESCAPE = re.compile(rb"[^ -\x7f]|[/%]")
_DEFAULT_FLAGS = {
    "queue": {"durable": "true"},
    "exchange": {"durable": "false", "exclusive": "true", "auto-delete": "true"},
    "topic": {"durable": "false", "exclusive": "false", "auto-delete": "true"},
}


class Destination(NamedTuple):
    """A destination. `kind` is its prefix, and `key` a routing key or the name of a queue."""

    kind: str
    exchange: str
    key: str

    def exchange_for(self, topic_exchange: str) -> str:
        """Return the exchange. The configured one replaces `amq.topic` in any destination."""
        return topic_exchange if self.exchange == TOPIC_EXCHANGE else self.exchange


@lru_cache(1000)
def parse(text: str) -> Destination:
    """Parse a destination. Raises `STOMPError`."""
    if "/" not in text:
        return Destination("queue", "", _checked(text.replace("%2F", "/")))
    if text.startswith(REPLY_QUEUE):
        kind, rest = "reply_queue", text[len(REPLY_QUEUE) - 1 :]
        names = [rest[1:]]  # a generated name may contain slashes
    elif found := _PREFIX.match(text):
        kind, rest = _KIND_NAMES.get(found[1], found[1]), text[found.end() :]
        names = rest.split("/")[1:]
    else:
        raise STOMPError(
            "Unknown destination",
            f"'{text}' is not a valid destination.\nValid destination types are: /temp-queue, "
            "/exchange, /topic, /queue, /amq/queue, /reply-queue/.\n",
        )
    if not (names and names[0] and len(names) <= 1 + (kind == "exchange")):
        raise STOMPError("Invalid destination", f"'{rest}' is not a valid {kind} destination\n")
    names = [_checked(each.replace("%2F", "/")) for each in names]
    if kind == "exchange":
        return Destination(kind, names[0], "".join(names[1:]))
    return Destination(kind, TOPIC_EXCHANGE if kind == "topic" else "", names[0])


def _checked(name: str) -> str:
    with suppress(UnicodeEncodeError):
        if len(name.encode()) <= MAX_NAME_BYTES:
            return name
    detail = f"The name {short.repr(name)} must be at most {MAX_NAME_BYTES} bytes of UTF-8"
    raise STOMPError("Invalid destination", detail)


def destination_of(command: str, headers: Headers) -> Destination:
    """Return the destination of a `SEND` or `SUBSCRIBE`. Raises `STOMPError`."""
    text = headers.get("destination")
    if text is None:
        detail = f"\"{command}\" must include a 'destination' header\n"
        raise STOMPError("Missing destination", detail)
    if not text:
        raise STOMPError("Invalid destination", "Destination cannot be blank")
    found = parse(text)
    if found.kind == "temp_queue":
        detail = f"'{text}' is not a valid destination for '{command}'\n"
        raise STOMPError("Invalid destination", detail)
    return found


@lru_cache(1000)
def format_destination(exchange: str, key: str) -> str:
    """Return the destination of a message that was published with an exchange and routing key."""
    if exchange in {"", TOPIC_EXCHANGE}:
        return f"/{'topic' if exchange else 'queue'}/{_quote(key)}"
    return f"/exchange/{_quote(exchange)}/{_quote(key)}".removesuffix("/")


def _quote(name: str) -> str:
    return _TO_ESCAPE.sub(lambda found: b"%%%02X" % found[0][0], encode_text(name)).decode()


def queue_for(key: str, identifier: str, headers: Headers) -> str:
    """Return the name of the queue for a subscription to a topic or an exchange.

    It is the name that RabbitMQ derives, so a durable subscription finds its queue in imported
    definitions: a hash of the pair of strings in Erlang's external term format.
    """
    if name := headers.get("x-queue-name"):
        return _checked(name)
    term = b"\x83h\x02"
    for each in map(encode_text, (key, identifier)):
        term += b"k" + len(each).to_bytes(2, "big") + each if each else b"j"
    digest = urlsafe_b64encode(md5(term, usedforsecurity=False).digest()).decode()
    return f"stomp-subscription-{digest.rstrip('=')}"


class Queues:
    """Declares the queues of one connection's destinations, as the frames' headers describe."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self.declared: set[str] = set()
        """The `/queue/` destinations in use. As on RabbitMQ, only the first use declares one."""

    def declare_shared(self, name: str, headers: Headers) -> None:
        """Declare the queue of a `/queue/` destination that is not in `declared`."""
        self.declare("queue", name, headers)
        vhost = self._channel.vhost
        is_exclusive = name in self._channel.connection._exclusive_queues
        if is_exclusive and "persistent" in headers and not {"durable", "exclusive"} & set(headers):
            vhost.broker.on_warning(
                f"queue {name!r} in vhost {vhost.name!r}: as on RabbitMQ, the STOMP header "
                "persistent:false declared it exclusive, so it is deleted with its messages when "
                "the client disconnects. Omit the header to declare a durable queue"
            )
        if len(self.declared) > 1000 + 2 * len(vhost.queues):
            self.declared &= vhost.queues.keys()
        self.declared.add(name)

    def declare(self, kind: str, name: str, headers: Headers) -> None:
        """Declare the queue for a kind of destination. Raises `AMQPError`."""
        flags = _DEFAULT_FLAGS[kind] | headers
        flag = ["durable", *(each for each in headers if each in {"durable", "persistent"})][-1]
        durable = BOOLEANS.get(flags[flag])
        if durable is None:
            raise invalid_value(flag, flags[flag], "true or false")
        exclusive = BOOLEANS.get(flags.get("exclusive", ""), not durable)
        if not (durable or self._channel.vhost.profile.transient_nonexclusive_queues):
            exclusive |= "exclusive" not in headers
        self._channel.declare_queue(
            name,
            durable=durable,
            exclusive=exclusive,
            auto_delete=BOOLEANS.get(flags.get("auto-delete", ""), not durable),
            arguments=queue_arguments(headers),
        )
