"""Encoding of exchanges, queues and bindings as the topology entries that a backend stores.

An entry is a key and a value. The key is a JSON array, so that names cannot be confused: `e` and
the name for an exchange, `q` and the name for a queue, `b` and all of its fields for a binding.

A *marker* records a state of a queue. It is stored as a binding from an exchange that cannot exist,
so that a client skips a marker that it does not use, and removes it with its queue.
"""

from __future__ import annotations

import json
import secrets
import threading
import time
from collections.abc import Hashable, Mapping, Sequence
from functools import lru_cache
from typing import Any, ClassVar, NamedTuple

from minibroker.model.arguments import QueueDeclaration
from minibroker.model.exchanges import Exchange, ExchangeDeclaration

from ...remote.fields import PARSE_ERRORS
from ...serialization import typed_json

MARKER_SOURCE = "amq.minibroker"
CONSUMED = "consumed"
"""The marker of an auto-delete queue that has had a consumer."""
RETIRED = "retired"
"""The marker of a backend queue that is waiting for its deletion."""
DRAINING = "draining"
"""The marker of a delay queue that may still hold retries, but receives no new ones."""
EXPIRING = "expiring"
"""The marker of a queue with a dead-letter exchange that has had a message with its own TTL."""


class BindingEntry(NamedTuple):
    """A binding whose source and destination are given by name."""

    source: str
    to_exchange: bool
    destination: str
    routing_key: str
    arguments: dict[str, Any]


def entity_key(kind: str, name: str) -> str:
    """Return the topology key of an exchange (`kind` is `e`) or a queue (`q`)."""
    return json.dumps([kind, name], ensure_ascii=False, separators=(",", ":"))


def binding_key(binding: BindingEntry) -> str:
    """Return the topology key of a binding. Bindings that are equal in AMQP get the same key."""
    return typed_json.encode(["b", *binding[:4], _sort_tables(binding.arguments)])


def marker_key(state: str, queue: str) -> str:
    """Return the topology key of a queue's marker."""
    return binding_key(BindingEntry(MARKER_SOURCE, False, queue, state, {}))


def marked_queue(key: str, state: str) -> str | None:
    """Return the queue name if a topology key is a marker for `state`, else `None`."""
    parsed = parse_key(key)
    if isinstance(parsed, BindingEntry) and parsed.source == MARKER_SOURCE:
        return parsed.destination if parsed.routing_key == state else None
    return None


@lru_cache(maxsize=4096)
def parse_key(key: str) -> tuple[str, str] | BindingEntry:
    """Parse a topology key into `(kind, name)` or a binding. Raises `ValueError` for other keys."""
    match _decode(key):
        case ["b", str(source), to_exchange, str(destination), str(routing_key), dict(arguments)]:
            return BindingEntry(source, to_exchange, destination, routing_key, arguments)
        case ["e" | "q" as kind, str(name)]:
            return kind, name
    raise ValueError(f"{key!r:.200} is not a topology key that this version supports")


def _decode(text: str) -> Any:
    """Decode typed JSON that another program may have written. Returns `None` if it is invalid."""
    try:
        return typed_json.decode(text)
    except PARSE_ERRORS:
        return None


def _decode_fields(name: str, value: str, *required: str) -> dict[str, Any]:
    fields = _decode(value)
    if (
        not isinstance(fields, dict)
        or not isinstance(fields.get("arguments", {}), dict)
        or not all(isinstance(fields.get(each), str) for each in required)
    ):
        raise ValueError(f"the topology entry of {name!r} is invalid: {value!r:.200}")
    return fields


def names_in_key(key: str) -> set[Hashable]:
    """Return the names that a topology key refers to.

    For a binding, these are the source, the destination, and the tuple `(source, destination,
    routing_key)`.
    """
    parsed = parse_key(key)
    if isinstance(parsed, BindingEntry):
        return {
            parsed.source,
            parsed.destination,
            (parsed.source, parsed.destination, parsed.routing_key),
        }
    return {parsed[1]}


def encode_exchange(exchange: Exchange | ExchangeDeclaration) -> str:
    """Encode an exchange as the value of its topology entry."""
    flags = {"durable": exchange.durable, "auto_delete": exchange.auto_delete,
             "internal": exchange.internal}  # fmt: skip
    return _encode_value({"type": exchange.type}, flags, exchange.arguments)


def encode_queue(declaration: QueueDeclaration, owner: str, is_registered: bool = False) -> str:
    """Encode a queue as the value of its topology entry. `owner` is stored if it is exclusive.

    `is_registered` means that the owner has a record in the client registry while it is alive.
    """
    flags = {"durable": declaration.durable, "auto_delete": declaration.auto_delete,
             "exclusive": declaration.exclusive, "registered": is_registered}  # fmt: skip
    fields = {"owner": owner} if declaration.exclusive else {}
    if declaration.auto_delete and not declaration.exclusive:
        flags["shared_auto_delete"] = flags.pop("auto_delete")
    if "shared_auto_delete" in flags or "x-expires" in declaration.arguments:
        fields["id"] = secrets.token_hex(4)  # so that clients notice when the queue is replaced
    return _encode_value(fields, flags, declaration.arguments)


def decode_exchange(name: str, value: str) -> ExchangeDeclaration:
    """Decode an exchange declaration from the value of its topology entry."""
    fields = _decode_fields(name, value, "type")
    flags = {flag: fields.get(flag, False) for flag in ("durable", "auto_delete", "internal")}
    return ExchangeDeclaration(name, fields["type"], **flags, arguments=fields.get("arguments", {}))


def decode_queue(name: str, value: str, vhost: str) -> QueueDeclaration:
    """Decode a queue declaration from the value of its topology entry."""
    fields = _decode_fields(name, value)
    flags = {flag: fields.get(flag, False) for flag in ("durable", "exclusive", "auto_delete")}
    flags["auto_delete"] = fields.get("shared_auto_delete", flags["auto_delete"])
    return QueueDeclaration(name, **flags, arguments=fields.get("arguments", {}), vhost=vhost)


def decode_owner(name: str, value: str) -> tuple[str, bool]:
    """Return `owner` and `is_registered` from the value of an exclusive queue's topology entry."""
    fields = _decode_fields(name, value)
    return str(fields.get("owner", "")), fields.get("registered") is True


def _encode_value(
    fields: dict[str, Any], flags: dict[str, bool], arguments: Mapping[str, Any]
) -> str:
    # Compact, as some backends limit the size, and canonical, as values are compared as strings.
    fields |= {flag: True for flag, value in flags.items() if value}
    if arguments:
        fields["arguments"] = _sort_tables(arguments)
    return typed_json.encode(fields)


def _sort_tables(value: Any) -> Any:
    """Return a copy of `value` in which all tables, at any depth, are sorted by key."""
    if isinstance(value, Mapping):
        return {name: _sort_tables(each) for name, each in sorted(value.items())}
    if isinstance(value, list | tuple):
        return [_sort_tables(each) for each in value]
    return value


class LocalRegistry:
    """An in-memory `ClientRegistry` for the connections of this process. Thread-safe."""

    def __init__(self) -> None:
        self._records: dict[str, tuple[str, float]] = {}

    def register(self, client: str, value: str, seconds: float) -> None:
        """Create or replace a client's record."""
        self._records[client] = value, time.monotonic() + seconds

    def unregister(self, client: str) -> None:
        """Remove a client's record."""
        self._records.pop(client, None)

    def load(self) -> dict[str, str]:
        """Return the records that have not expired."""
        now = time.monotonic()
        return {client: value for client, (value, end) in self._records.copy().items() if end > now}


class LocalTopology:
    """An in-memory topology store, for users that may send and receive but not create resources.

    All connections from this process to the same endpoint share one instance. Other processes must
    make the same declarations themselves. Thread-safe.
    """

    _instances: ClassVar[dict[Hashable, LocalTopology]] = {}
    _lock = threading.Lock()

    def __init__(self) -> None:
        self._entries: dict[str, str] = {}
        self._version = 0
        self.registry = LocalRegistry()
        """The client registry for the connections that share this store."""

    @classmethod
    def for_endpoint(cls, endpoint: Hashable) -> LocalTopology:
        """Return the shared store for an endpoint, creating it on first use."""
        with cls._lock:
            return cls._instances.setdefault(endpoint, cls())

    def version(self) -> object:
        """Return the number of changes so far."""
        return self._version

    def next_version(self, version: Any) -> object:
        """Return the topology version that follows `version` after one change."""
        return version + 1

    def load(self) -> dict[str, str]:
        """Return all topology entries."""
        with self._lock:
            return dict(self._entries)

    def add(self, key: str, value: str) -> str:
        """Add an entry unless its key exists, and return the stored value."""
        with self._lock:
            if key not in self._entries:
                self._entries[key] = value
                self._version += 1
            return self._entries[key]

    def remove(self, keys: Sequence[str]) -> None:
        """Remove the entries with the given keys."""
        with self._lock:
            for key in keys:
                self._entries.pop(key, None)
            self._version += 1
