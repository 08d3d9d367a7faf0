"""The topic exchange, implemented as a trie of binding key words.

Source: AMQP 0-9-1 section 3.1.3.3; semantics.md 45 and 48.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import TYPE_CHECKING, ClassVar

from ...errors import PreconditionFailed
from ..message import Message
from ..profile import noted
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration, Identity

if TYPE_CHECKING:
    from ..vhost import VHost

ONE_WORD = "*"
ANY_WORDS = "#"

_place = attrgetter("place")


@dataclass(slots=True, eq=False)
class Node:
    """A trie node, which represents one prefix of binding key words."""

    loops: bool = False
    """True for a `#` node, which can consume further words without advancing."""
    children: dict[str, Node] = field(default_factory=dict)
    """Child nodes by the next binding key word, which may be `*` or `#`."""
    bindings: dict[Identity, Binding] = field(default_factory=dict)


class TopicExchange(Exchange):
    """An exchange that matches routing keys against binding key patterns.

    Keys are split into words at `.`. Words may be empty, but the empty key has no words. `*`
    matches one word and `#` matches any number of words. Matching is O(words x active trie nodes),
    regardless of the number of `#` wildcards.
    """

    __slots__ = ("_max_hashes", "_root")

    type: ClassVar[str] = "topic"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        self._max_hashes = vhost.profile.max_topic_hashes
        self._root = Node()

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destinations whose binding key matches one of the keys."""
        if self._late:
            self._bind_late()
        found: list[Destination] = []
        for key in keys:
            matched = [
                binding for node in self._ends(words_of(key)) for binding in node.bindings.values()
            ]
            matched.sort(key=_place)
            found.extend([binding.destination for binding in matched])
        return found

    def _ends(self, words: list[str]) -> Iterable[Node]:
        # All paths through the trie advance together, one word at a time. A node is visited once
        # per word however many paths reach it, and a long key needs no recursion.
        alive = _with_empty(self._root, {})
        for word in words:
            following: dict[Node, None] = {}
            for node in alive:
                if node.loops:
                    _with_empty(node, following)
                children = node.children
                if ONE_WORD in children:
                    _with_empty(children[ONE_WORD], following)
                if word in children:
                    _with_empty(children[word], following)
            alive = following
        return alive

    def validate(self, binding: Binding) -> None:
        """Raise `PreconditionFailed` if the binding key has more `#` than the profile allows."""
        limit = self._max_hashes
        key = binding.routing_key
        if limit is not None and ANY_WORDS in key and words_of(key).count(ANY_WORDS) > limit:
            error = PreconditionFailed(
                f"invalid binding key '{key}' for exchange '{self.name}': "
                f"more than {limit} '#' words"
            )
            raise noted(error, lambda other: other.max_topic_hashes is None)

    def _add(self, binding: Binding) -> None:
        node = self._root
        for word in words_of(binding.routing_key):
            if word not in node.children:
                node.children[word] = Node(loops=word == ANY_WORDS)
            node = node.children[word]
        node.bindings[binding.identity] = binding

    def _remove(self, binding: Binding) -> None:
        way: list[tuple[Node, str]] = []
        node = self._root
        for word in words_of(binding.routing_key):
            way.append((node, word))
            node = node.children[word]
        del node.bindings[binding.identity]
        while way and not node.bindings and not node.children:
            node, word = way.pop()
            del node.children[word]

    def _check(self) -> None:
        super()._check()
        found: list[Binding] = []
        nodes: list[tuple[Node, list[str]]] = [(self._root, [])]
        for node, words in nodes:  # the list grows during iteration
            nodes += [(child, [*words, word]) for word, child in node.children.items()]
            assert node.bindings or node.children or node is self._root
            assert node.loops == (words[-1:] == [ANY_WORDS])
            assert all(words_of(b.routing_key) == words for b in node.bindings.values())
            found.extend(node.bindings.values())
        assert sorted(binding.place for binding in found) == [b.place for b in self.bindings]


def words_of(key: str) -> list[str]:
    """Split a key into words. The empty key has none, not one empty word (semantics.md 48)."""
    return key.split(".") if key else []


def _with_empty(node: Node | None, nodes: dict[Node, None]) -> dict[Node, None]:
    """Add a node to `nodes`, along with all nodes reachable by matching `#` to zero words."""
    while node is not None and node not in nodes:
        nodes[node] = None
        node = node.children.get(ANY_WORDS)
    return nodes
