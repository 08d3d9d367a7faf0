"""The binding table of Kombu's virtual transports.

The table for an exchange has one row per binding: the routing key, a regular expression for topic
exchanges, and the queue. Source: observed behaviour of kombu 5.7,
`kombu.transport.virtual.exchange`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ...remote.driver import CountingTopologyStore
from ...serialization import typed_json
from ..core.topology import BindingEntry, parse_key

PREDECLARED_EXCHANGES = {"amq.direct": "direct", "amq.topic": "topic", "amq.fanout": "fanout"}
"""The exchanges that exist without a topology entry, one for each type that Kombu supports."""
WILDCARD_PATTERNS = {"*": r"[^\.]+", "#": r".*?"}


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
