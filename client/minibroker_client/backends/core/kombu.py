"""Messages and bindings in the format of Kombu's virtual transports.

A message is one JSON document, the envelope, with `body` (base64), `content-type`,
`content-encoding`, `headers` and `properties`. The properties include `delivery_info` (exchange and
routing key), `delivery_tag` (unique for each copy), and this client's own properties, which start
with `x-minibroker-`.

Kombu's binding table for an exchange has one row per binding: the routing key, a regular expression
for topic exchanges, and the queue. Source: observed behaviour of kombu 5.7,
`kombu.transport.virtual.base` and `kombu.transport.virtual.exchange`.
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

from ...serialization import typed_json
from .driver import CountingTopologyStore, Leased
from .fields import FIELD_PARSERS, NUMBERS, PARSE_ERRORS, TEXTS, epoch_seconds, foreign
from .topology import BindingEntry, parse_key

logger = logging.getLogger("minibroker_client.remote.kombu")
EXPIRES = "x-minibroker-expires"
DUE = "x-minibroker-due"
ROUTED = "x-minibroker-routed"
"""Marks a broadcast whose publisher has already stored it in the queues of this client."""
PREDECLARED_EXCHANGES = {"amq.direct": "direct", "amq.topic": "topic", "amq.fanout": "fanout"}
"""The exchanges that exist without a topology entry, one for each type that Kombu supports."""
WILDCARD_PATTERNS = {"*": r"[^\.]+", "#": r".*?"}


def uses_kombu_envelope(options: Mapping[str, Any]) -> bool:
    """Return whether the transport options contain `envelope="kombu"`.

    Raises:
        ValueError: `envelope` has any other value.
    """
    asked = options.get("envelope")
    if asked not in {None, "kombu"}:
        raise ValueError(f"envelope must be 'kombu' or omitted, not {asked!r}")
    return asked is not None


def encode_envelope(
    message: Message, expires: int | None = None, due: int | None = None, *, is_routed: bool = False
) -> str:
    """Encode a message as a Kombu envelope for one queue, with a new delivery tag."""
    found = message.properties
    properties: dict[str, Any] = {
        name: value
        for name in (*TEXTS, *NUMBERS)
        if name not in {"content_type", "content_encoding"}
        and (value := getattr(found, name)) is not None
    }
    if found.timestamp is not None:
        properties["timestamp"] = epoch_seconds(found.timestamp)
    properties["body_encoding"] = "base64"
    properties["delivery_tag"] = str(uuid.uuid4())
    properties["delivery_info"] = {"exchange": message.exchange, "routing_key": message.routing_key}
    if expires is not None:
        properties[EXPIRES] = expires
    if due is not None:
        properties[DUE] = due
    if is_routed:
        properties[ROUTED] = True
    return typed_json.encode(
        {
            "body": base64.b64encode(message.body).decode(),
            "content-encoding": found.content_encoding,
            "content-type": found.content_type,
            "headers": found.headers or {},
            "properties": properties,
        }
    )


def decode_envelope(
    text: str | bytes, queue: str, token: Any = None, count: int = 0
) -> Leased | None:
    """Decode a leased Kombu envelope, or return `None` if `text` is not an envelope.

    `count` is the number of earlier deliveries. A property that cannot be parsed is skipped and a
    warning is logged.
    """
    found = _parse_json_object(text)
    if found is None or "body" not in found or not isinstance(found.get("properties"), dict):
        return None
    given: dict[str, Any] = found["properties"]
    body = _decode_body(found["body"], given.get("body_encoding"))
    information = given.get("delivery_info")
    if body is None or not isinstance(information, dict) or "delivery_tag" not in given:
        return None
    values = _parse_properties(given, queue)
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
    if information.get("redelivered") or found.get("redelivered"):  # Kombu has delivered it
        count = max(count, 1)
    return Leased(
        queue, token, message, count, _parse_time(given.get(EXPIRES)), _parse_time(given.get(DUE))
    )


def _parse_json_object(text: str | bytes) -> dict[str, Any] | None:
    try:
        written = text.decode() if isinstance(text, bytes) else text
    except UnicodeDecodeError:
        return None
    if not written.startswith("{"):
        return None
    try:
        found: Any = typed_json.decode(written)
    except PARSE_ERRORS:
        try:  # it has a type tag that is unknown here; only the final consumer needs that type
            found = json.loads(written)
        except (ValueError, RecursionError):
            return None
    return found if isinstance(found, dict) else None


def _decode_body(body: Any, encoding: Any) -> bytes | None:
    """Decode an envelope's body, or return `None` if it is not in Kombu's format."""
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


def _parse_properties(given: Mapping[str, Any], queue: str) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for name in (*TEXTS, *NUMBERS, "timestamp"):
        value = given.get(name)
        if value is None:
            continue
        try:
            values[name] = FIELD_PARSERS.get(name, _parse_string)(value)
        except PARSE_ERRORS as error:
            text = "queue %r: ignoring a Kombu envelope's unreadable %s %r: %s"
            logger.warning(text, queue, name, value, error)
    return values


def _parse_string(value: Any) -> str:
    if isinstance(value, (dict, list)):
        raise ValueError("not a string")
    return value.decode() if isinstance(value, bytes) else str(value)


def _parse_time(value: Any) -> int | None:
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def parse_envelope_or_raw(
    queue: str, token: Any, text: str | bytes, count: int, content_type: str | None = None
) -> Leased:
    """Decode leased data as a Kombu envelope, or else as another program's raw message.

    `count` is the number of earlier deliveries.
    """
    if found := decode_envelope(text, queue, token, count):
        return found
    body = text.encode() if isinstance(text, str) else text
    return Leased(queue, token, foreign(body, queue, content_type), count)


class KombuBinding(NamedTuple):
    """A row of Kombu's binding table."""

    exchange: str
    routing_key: str
    pattern: str
    """The regular expression for a topic exchange. Empty for other exchange types."""
    queue: str


class KombuTopology:
    """A topology store that mirrors its bindings into Kombu's binding table.

    It is thread-safe if the wrapped store is.
    """

    def __init__(
        self, store: CountingTopologyStore, set_binding: Callable[[KombuBinding, bool], None]
    ) -> None:
        """Wrap `store`. `set_binding(row, exists)` adds or removes a row in Kombu's table."""
        self._store = store
        self._set_binding = set_binding
        self._exchange_types = dict(PREDECLARED_EXCHANGES)
        self.keeps_rows = False
        """Whether `remove` leaves Kombu's table unchanged."""

    def version(self) -> object:
        """Return the version of the wrapped store."""
        return self._store.version()

    def next_version(self, version: object) -> object:
        """Return the next version of the wrapped store."""
        return self._store.next_version(version)

    def load(self) -> dict[str, str]:
        """Return all topology entries. Bindings made by Kombu programs are not included."""
        found = self._store.load()
        for key, value in found.items():
            self._record_exchange_type(key, value)
        return found

    def add(self, key: str, value: str) -> str:
        """Add an entry and return the stored value. A binding is also added to Kombu's table."""
        stored = self._store.add(key, value)
        self._record_exchange_type(key, stored)
        self._mirror_binding(key, True)
        return stored

    def remove(self, keys: Sequence[str]) -> None:
        """Remove entries. Bindings are also removed from Kombu's table."""
        for key in () if self.keeps_rows else keys:
            self._mirror_binding(key, False)
        self._store.remove(keys)

    def _record_exchange_type(self, key: str, value: str) -> None:
        parsed = parse_key(key)
        if not isinstance(parsed, BindingEntry) and parsed[0] == "e":
            self._exchange_types[parsed[1]] = str(typed_json.decode(value).get("type"))

    def _mirror_binding(self, key: str, exists: bool) -> None:
        if row := self.row_of(key):
            self._set_binding(row, exists)

    def row_of(self, key: str) -> KombuBinding | None:
        """Return an entry's row in Kombu's table, if it is a binding that Kombu supports."""
        parsed = parse_key(key)
        if not isinstance(parsed, BindingEntry) or parsed.to_exchange:
            return None
        kind = self._exchange_types.get(parsed.source)
        if kind not in PREDECLARED_EXCHANGES.values():
            return None
        pattern = topic_pattern(parsed.routing_key) if kind == "topic" else ""
        return KombuBinding(parsed.source, parsed.routing_key, pattern, parsed.destination)


def topic_pattern(routing_key: str) -> str:
    """Return the regular expression that Kombu stores for a binding to a topic exchange.

    The result matches Kombu's character for character, so that both write identical rows. As in
    Kombu, `a.#` does not match `a`.
    """
    words = [WILDCARD_PATTERNS.get(word, _escape_word(word)) for word in routing_key.split(".")]
    return "^" + r"\.".join(words) + "$"


def _escape_word(word: str) -> str:
    marked = "".join(each if each.isalnum() or each in "#*" else "\\" + each for each in word)
    return marked.replace("\0", "000")
