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
from ..profile import with_profile_hint
from .exchange import Binding, BindingIdentity, Destination, Exchange, ExchangeDeclaration

if TYPE_CHECKING:
    from ..vhost import VHost

ONE_WORD = "*"
ANY_WORDS = "#"

_order = attrgetter("order")


@dataclass(slots=True, eq=False)
class Node:
    """A trie node, which represents one prefix of binding key words."""

    loops: bool = False
    """True for a `#` node, which can consume further words without advancing."""
    children: dict[str, Node] = field(default_factory=dict)
    """Child nodes by the next binding key word, which may be `*` or `#`."""
    bindings: dict[BindingIdentity, Binding] = field(default_factory=dict)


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
        if self._lazy_bindings:
            self._load_lazy_bindings()
        found: list[Destination] = []
        for key in keys:
            matched = [
                binding
                for node in self._matching_nodes(split_key(key))
                for binding in node.bindings.values()
            ]
            matched.sort(key=_order)
            found.extend([binding.destination for binding in matched])
        return found

    def _matching_nodes(self, words: list[str]) -> Iterable[Node]:
        # All paths through the trie advance together, one word at a time. A node is visited once
        # per word however many paths reach it, and a long key needs no recursion.
        active = _add_with_hash_closure(self._root, {})
        for word in words:
            following: dict[Node, None] = {}
            for node in active:
                if node.loops:
                    _add_with_hash_closure(node, following)
                children = node.children
                if ONE_WORD in children:
                    _add_with_hash_closure(children[ONE_WORD], following)
                if word in children:
                    _add_with_hash_closure(children[word], following)
            active = following
        return active

    def validate(self, binding: Binding) -> None:
        """Raise `PreconditionFailed` if the binding key has more `#` than the profile allows."""
        limit = self._max_hashes
        key = binding.routing_key
        if limit is not None and ANY_WORDS in key and split_key(key).count(ANY_WORDS) > limit:
            error = PreconditionFailed(
                f"invalid binding key '{key}' for exchange '{self.name}': "
                f"more than {limit} '#' words"
            )
            raise with_profile_hint(error, lambda other: other.max_topic_hashes is None)

    def _add(self, binding: Binding) -> None:
        node = self._root
        for word in split_key(binding.routing_key):
            if word not in node.children:
                node.children[word] = Node(loops=word == ANY_WORDS)
            node = node.children[word]
        node.bindings[binding.identity] = binding

    def _remove(self, binding: Binding) -> None:
        path: list[tuple[Node, str]] = []
        node = self._root
        for word in split_key(binding.routing_key):
            path.append((node, word))
            node = node.children[word]
        del node.bindings[binding.identity]
        while path and not node.bindings and not node.children:
            node, word = path.pop()
            del node.children[word]

    def _check(self) -> None:
        super()._check()
        found: list[Binding] = []
        nodes: list[tuple[Node, list[str]]] = [(self._root, [])]
        for node, words in nodes:  # the list grows during iteration
            nodes += [(child, [*words, word]) for word, child in node.children.items()]
            assert node.bindings or node.children or node is self._root
            assert node.loops == (words[-1:] == [ANY_WORDS])
            assert all(split_key(b.routing_key) == words for b in node.bindings.values())
            found.extend(node.bindings.values())
        assert sorted(binding.order for binding in found) == [b.order for b in self.bindings]


def split_key(key: str) -> list[str]:
    """Split a key into words. The empty key has none, not one empty word (semantics.md 48)."""
    return key.split(".") if key else []


def _add_with_hash_closure(node: Node | None, nodes: dict[Node, None]) -> dict[Node, None]:
    """Add a node to `nodes`, along with all nodes reachable by matching `#` to zero words."""
    while node is not None and node not in nodes:
        nodes[node] = None
        node = node.children.get(ANY_WORDS)
    return nodes
