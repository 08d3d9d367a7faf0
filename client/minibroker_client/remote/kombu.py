"""Kombu's messages and bindings, as Kombu's virtual transports write and read them.

A message is one JSON text, the envelope, with `body` (base64), `content-type`, `content-encoding`,
`headers` and `properties`. Among the properties are `delivery_info` (exchange and routing key),
`delivery_tag`, which is new for each copy, and ours that begin with `x-minibroker-`.

Kombu's table of an exchange has a row for each binding: routing key, a regular expression for topic
exchanges, and the queue. Source: kombu 5.7, `kombu.transport.virtual`, `base` and `exchange`, by
running it.
"""

from __future__ import annotations

import base64
import json
import logging
import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from minibroker.model.message import Message
from minibroker.wire.properties import Properties

from ..serialization import typed_json
from .driver import Counted, Leased
from .facts import BindingFact, read_key
from .fields import NUMBERS, READ, TEXTS, UNREADABLE, foreign, seconds_of

logger = logging.getLogger(__name__)
EXPIRES = "x-minibroker-expires"
DUE = "x-minibroker-due"
STANDING = {"amq.direct": "direct", "amq.topic": "topic", "amq.fanout": "fanout"}
"""The exchanges that are there without a fact: one of each type that Kombu has, too."""
WILD = {"*": r"[^\.]+", "#": r".*?"}


def is_asked_for(options: Mapping[str, Any]) -> bool:
    """Whether `envelope="kombu"` is among the transport options; ValueError for another value."""
    asked = options.get("envelope")
    if asked not in {None, "kombu"}:
        raise ValueError(f"envelope is 'kombu' or left out, not {asked!r}")
    return asked is not None


def envelope_of(message: Message, expires: int | None = None, due: int | None = None) -> str:
    """The envelope of a message; each call makes another one, to be put into one queue."""
    found = message.properties
    properties: dict[str, Any] = {
        name: value
        for name in (*TEXTS, *NUMBERS)
        if name not in {"content_type", "content_encoding"}
        and (value := getattr(found, name)) is not None
    }
    if found.timestamp is not None:
        properties["timestamp"] = seconds_of(found.timestamp)
    properties["body_encoding"] = "base64"
    properties["delivery_tag"] = str(uuid.uuid4())
    properties["delivery_info"] = {"exchange": message.exchange, "routing_key": message.routing_key}
    if expires is not None:
        properties[EXPIRES] = expires
    if due is not None:
        properties[DUE] = due
    return typed_json.encode(
        {
            "body": base64.b64encode(message.body).decode(),
            "content-encoding": found.content_encoding,
            "content-type": found.content_type,
            "headers": found.headers or {},
            "properties": properties,
        }
    )


def envelope_in(text: str | bytes, queue: str, token: Any = None, count: int = 0) -> Leased | None:
    """What an envelope says that was leased, `count` times before; None for any other text.

    A property that is not readable is left out, with a warning.
    """
    found = _object(text)
    if found is None or "body" not in found or not isinstance(found.get("properties"), dict):
        return None
    given: dict[str, Any] = found["properties"]
    body = _body(found["body"], given.get("body_encoding"))
    information = given.get("delivery_info")
    if body is None or not isinstance(information, dict) or "delivery_tag" not in given:
        return None
    values = _properties(given, queue)
    for name, key in (("content_type", "content-type"), ("content_encoding", "content-encoding")):
        if isinstance(found.get(key), str):
            values[name] = found[key]
    if isinstance(found.get("headers"), dict) and found["headers"]:
        values["headers"] = found["headers"]
    exchange, routing_key = information.get("exchange"), information.get("routing_key")
    message = Message(
        exchange if isinstance(exchange, str) else "",
        routing_key if isinstance(routing_key, str) else queue,
        Properties(**values),
        body,
    )
    if information.get("redelivered") or found.get("redelivered"):  # a consumer of Kombu's had it
        count = max(count, 1)
    return Leased(queue, token, message, count, _time(given.get(EXPIRES)), _time(given.get(DUE)))


def _object(text: str | bytes) -> dict[str, Any] | None:
    try:
        written = text.decode() if isinstance(text, bytes) else text
    except UnicodeDecodeError:
        return None
    if not written.startswith("{"):
        return None
    try:
        found: Any = typed_json.decode(written)
    except UNREADABLE:
        try:  # with a type that is not known here, which only its reader needs to know
            found = json.loads(written)
        except (ValueError, RecursionError):
            return None
    return found if isinstance(found, dict) else None


def _body(body: Any, encoding: Any) -> bytes | None:
    """The bytes of a body; None where it is none of Kombu's."""
    if body is None:
        return b""
    if not isinstance(body, (str, bytes)):
        return None
    data = body.encode("utf-8", "surrogatepass") if isinstance(body, str) else body
    if encoding == "base64":
        try:
            return base64.b64decode(data)
        except ValueError:
            return None
    return data if encoding is None or str(encoding).lower() == "utf-8" else None


def _properties(given: Mapping[str, Any], queue: str) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for name in (*TEXTS, *NUMBERS, "timestamp"):
        value = given.get(name)
        if value is None:
            continue
        try:
            values[name] = READ.get(name, _text)(value)
        except UNREADABLE as error:
            text = "queue %r: an envelope has an unreadable %s %r: %s"
            logger.warning(text, queue, name, value, error)
    return values


def _text(value: Any) -> str:
    if isinstance(value, (dict, list)):
        raise ValueError("not a text")
    return value.decode() if isinstance(value, bytes) else str(value)


def _time(value: Any) -> int | None:
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def leased_of_envelope(
    queue: str, token: Any, text: str | bytes, count: int, content_type: str | None = None
) -> Leased:
    """A text that was leased, `count` times before: an envelope, or another program's message."""
    if found := envelope_in(text, queue, token, count):
        return found
    body = text.encode() if isinstance(text, str) else text
    return Leased(queue, token, foreign(body, queue, content_type), count)


class Row(NamedTuple):
    """A binding as Kombu keeps it."""

    exchange: str
    routing_key: str
    pattern: str
    """Empty but for topic exchanges."""
    queue: str


class KombuFacts:
    """Facts whose bindings are also written into Kombu's table. As thread-safe as these are."""

    def __init__(self, facts: Counted, change: Callable[[Row, bool], None]) -> None:
        """`change` sees to it that a row is in Kombu's table, or is not."""
        self._facts = facts
        self._change = change
        self._types = dict(STANDING)

    def version(self) -> object:
        """That of the facts."""
        return self._facts.version()

    def next_version(self, version: object) -> object:
        """That of the facts."""
        return self._facts.next_version(version)

    def load(self) -> dict[str, str]:
        """All facts; what Kombu's programs have bound is not among them."""
        found = self._facts.load()
        for key, value in found.items():
            self._note(key, value)
        return found

    def add(self, key: str, value: str) -> str:
        """Add a fact, and a row for a binding."""
        there = self._facts.add(key, value)
        self._note(key, there)
        self._mirror(key, True)
        return there

    def remove(self, keys: Sequence[str]) -> None:
        """Remove facts, and the rows of bindings."""
        for key in keys:
            self._mirror(key, False)
        self._facts.remove(keys)

    def _note(self, key: str, value: str) -> None:
        what = read_key(key)
        if not isinstance(what, BindingFact) and what[0] == "e":
            self._types[what[1]] = str(typed_json.decode(value).get("type"))

    def _mirror(self, key: str, stands: bool) -> None:
        """Add or remove the row of a binding, if Kombu has such bindings."""
        what = read_key(key)
        if not isinstance(what, BindingFact) or what.to_exchange:
            return
        kind = self._types.get(what.source)
        if kind in STANDING.values():
            pattern = pattern_of(what.routing_key) if kind == "topic" else ""
            self._change(Row(what.source, what.routing_key, pattern, what.destination), stands)


def pattern_of(routing_key: str) -> str:
    """The regular expression that Kombu keeps for a binding to a topic exchange.

    It is Kombu's own down to the character, so that a row that Kombu wrote is the same: as there,
    `a.#` does not match `a`.
    """
    words = [WILD.get(word, _escaped(word)) for word in routing_key.split(".")]
    return "^" + r"\.".join(words) + "$"


def _escaped(word: str) -> str:
    marked = "".join(each if each.isalnum() or each in "#*" else "\\" + each for each in word)
    return marked.replace("\0", "000")
