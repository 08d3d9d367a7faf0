"""What is declared, as facts that a system keeps: a key, which says what it is about, and a value.

An exchange is `e` and its name, a queue `q` and its name, a binding `b` and all that it is. Keys
are JSON, so that any name can be told from any other.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Hashable, Mapping, Sequence
from functools import lru_cache
from typing import Any, ClassVar, NamedTuple

from minibroker.model.arguments import QueueDeclaration
from minibroker.model.exchanges import Exchange, ExchangeDeclaration

from ..serialization import typed_json


class BindingFact(NamedTuple):
    """A binding, by names."""

    source: str
    to_exchange: bool
    destination: str
    routing_key: str
    arguments: dict[str, Any]


def key_of(kind: str, name: str) -> str:
    """The key of an exchange (`e`) or queue (`q`)."""
    return json.dumps([kind, name], ensure_ascii=False, separators=(",", ":"))


def binding_key(fact: BindingFact) -> str:
    """The key of a binding: the same for what AMQP takes for the same."""
    return typed_json.encode(["b", *fact[:4], _ordered(fact.arguments)])


@lru_cache(maxsize=4096)
def read_key(key: str) -> tuple[str, str] | BindingFact:
    """What a key is about: kind and name, or a binding. `ValueError` for another one."""
    found = typed_json.decode(key)
    if isinstance(found, list) and len(found) == 6 and found[0] == "b":
        return BindingFact(*found[1:])
    if isinstance(found, list) and len(found) == 2 and found[0] in {"e", "q"}:
        return found[0], found[1]
    raise ValueError(f"{key!r} is no fact of this version")


def names_in(key: str) -> set[Hashable]:
    """The names that a key is about; of a binding also its two ends with its routing key."""
    what = read_key(key)
    if isinstance(what, BindingFact):
        return {what.source, what.destination, (what.source, what.destination, what.routing_key)}
    return {what[1]}


def describe_exchange(exchange: Exchange | ExchangeDeclaration) -> str:
    """The value of an exchange."""
    flags = {"durable": exchange.durable, "auto_delete": exchange.auto_delete,
             "internal": exchange.internal}  # fmt: skip
    return _described({"type": exchange.type}, flags, exchange.arguments)


def describe_queue(declaration: QueueDeclaration, owner: str) -> str:
    """The value of a queue; `owner` says whose exclusive queue it is."""
    flags = {"durable": declaration.durable, "auto_delete": declaration.auto_delete,
             "exclusive": declaration.exclusive}  # fmt: skip
    said = {"owner": owner} if declaration.exclusive else {}
    return _described(said, flags, declaration.arguments)


def read_exchange(name: str, value: str) -> ExchangeDeclaration:
    """The exchange that a value describes."""
    said = typed_json.decode(value)
    flags = {flag: said.get(flag, False) for flag in ("durable", "auto_delete", "internal")}
    return ExchangeDeclaration(name, said["type"], **flags, arguments=said.get("arguments", {}))


def read_queue(name: str, value: str, vhost: str) -> QueueDeclaration:
    """The queue that a value describes."""
    said = typed_json.decode(value)
    flags = {flag: said.get(flag, False) for flag in ("durable", "exclusive", "auto_delete")}
    return QueueDeclaration(name, **flags, arguments=said.get("arguments", {}), vhost=vhost)


def _described(said: dict[str, Any], flags: dict[str, bool], arguments: Mapping[str, Any]) -> str:
    # Short, for systems that keep little; and in one order, as values are compared.
    said |= {flag: True for flag, value in flags.items() if value}
    if arguments:
        said["arguments"] = _ordered(arguments)
    return typed_json.encode(said)


def _ordered(value: Any) -> Any:
    """The same with all tables in it, however deep, in the order of their names."""
    if isinstance(value, Mapping):
        return {name: _ordered(each) for name, each in sorted(value.items())}
    if isinstance(value, list | tuple):
        return [_ordered(each) for each in value]
    return value


class LocalFacts:
    """Facts that no system keeps: for users who may send and receive, and declare nothing.

    All connections of the process to one place share them. Another process has to declare the same.
    Thread-safe.
    """

    _places: ClassVar[dict[Hashable, LocalFacts]] = {}
    _lock = threading.Lock()

    def __init__(self) -> None:
        self._facts: dict[str, str] = {}
        self._version = 0

    @classmethod
    def of(cls, place: Hashable) -> LocalFacts:
        """The facts of a place."""
        with cls._lock:
            return cls._places.setdefault(place, cls())

    def version(self) -> object:
        """The number of changes."""
        return self._version

    def next_version(self, version: Any) -> object:
        """One more."""
        return version + 1

    def load(self) -> dict[str, str]:
        """All facts."""
        with self._lock:
            return dict(self._facts)

    def add(self, key: str, value: str) -> str:
        """Add a fact unless there is one; the value that is there."""
        with self._lock:
            if key not in self._facts:
                self._facts[key] = value
                self._version += 1
            return self._facts[key]

    def remove(self, keys: Sequence[str]) -> None:
        """Remove facts."""
        with self._lock:
            for key in keys:
                self._facts.pop(key, None)
            self._version += 1
