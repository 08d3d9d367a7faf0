"""The topic exchange, implemented as a trie of binding key words.

Source: AMQP 0-9-1 section 3.1.3.3; semantics.md 45 and 48.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, ClassVar

from ...errors import PreconditionFailed
from ..message import Message
from ..profile import Profile, with_profile_hint
from .exchange import Binding, BindingIdentity, Destination, Exchange, ExchangeDeclaration

if TYPE_CHECKING:
    from ..vhost import VHost

ONE_WORD = "*"
ANY_WORDS = "#"
BATCH_BITS = 4096
"""The size of a batch of `CC` and `BCC` keys, as the bits that `_walk` needs for them."""

_destination = attrgetter("destination")
_last = itemgetter(-1)


@dataclass(slots=True, eq=False)
class Node:
    """A trie node, which represents one prefix of binding key words."""

    children: dict[str, Node] = field(default_factory=dict)
    """Child nodes by the next binding key word, which may be `*` or `#`."""
    bindings: dict[BindingIdentity, Binding] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Word:
    """A word of binding keys, compared by identity."""

    nodes: int = 0
    """The number of trie nodes that the word leads to."""


class TopicExchange(Exchange):
    """An exchange that matches routing keys against binding key patterns.

    Keys are split into words at `.`. Words may be empty, but the empty key has no words. `*`
    matches one word and `#` matches any number of words. Matching visits each reachable trie node
    once, regardless of the number of `#` wildcards and of keys.
    """

    __slots__ = ("_root", "_vhost", "_words")

    type: ClassVar[str] = "topic"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        self._vhost = vhost
        self._root = Node()
        self._words: dict[str, Word] = {}
        """The words that occur in the trie."""

    def route_pattern(self, message: Message) -> tuple[Hashable, ...]:
        """Return the key's words, with None for each word that only wildcards can match."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        key = message.routing_key
        return (*map(self._words.get, key.split(".")),) if key else ()

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destinations whose binding key matches one of the keys.

        They are ordered by the first key that matches, and then by binding.
        """
        if self._lazy_bindings:
            self._load_lazy_bindings()
        hits = self._walk(keys) if len(keys) == 1 else self._walk_in_batches(keys)
        if len(hits) == 1:
            return list(map(_destination, hits[0][0].bindings.values()))
        ranked = [
            (rank, binding.order, binding.destination)
            for node, rank in hits
            for binding in node.bindings.values()
        ]
        ranked.sort()
        return list(map(_last, ranked))

    def _walk(self, keys: Sequence[str]) -> list[tuple[Node, int]]:
        """Return the nodes with matching bindings, each with one bit set per key that matches."""
        # The keys are laid end to end in an integer: one bit for the position before each word, and
        # one for the end of each key. Each node is visited once, with all positions that its prefix
        # can reach. Consuming a word moves a bit up by one, which is a doubling.
        before: dict[str, int] = {}
        starts, ends, bit = 0, 0, 1
        for key in keys:
            starts += bit
            for word in split_key(key):
                before[word] = before[word] + bit if word in before else bit
                bit += bit
            ends += bit
            bit += bit
        words = before[ONE_WORD] = before[ANY_WORDS] = bit - 1 - ends
        distinct_words = len(before)
        hits, visits = [], [(self._root, starts)]
        for node, reached in visits:  # the list grows during iteration
            if node.bindings and reached & ends:
                hits.append((node, reached & ends))
            children = node.children
            if not children:
                continue
            for word in children if len(children) < distinct_words else before:
                if word not in children or word not in before:
                    continue
                consumed = reached & before[word]
                if word == ANY_WORDS:
                    # The carry of the addition sets every later position of the same key.
                    visits.append((children[word], ((consumed + words) ^ words) | reached))
                elif consumed:
                    visits.append((children[word], consumed + consumed))
        return hits

    def _walk_in_batches(self, keys: Sequence[str]) -> list[tuple[Node, int]]:
        """Return the nodes with matching bindings, ranked by the first key that matches."""
        ranks: dict[Node, int] = {}
        batch: list[str] = []
        start = end = 0
        for number, key in enumerate(keys, 1):
            batch.append(key)
            end += key.count(".") + 2
            if end - start >= BATCH_BITS or number == len(keys):
                for node, matching in self._walk(batch):
                    ranks.setdefault(node, start + (matching & -matching).bit_length())
                batch, start = [], end
        return list(ranks.items())

    def validate(self, binding: Binding) -> None:
        """Raise `PreconditionFailed` if the binding key has more `#` than the profile allows."""
        rule = partial(self._check_hashes, binding.routing_key)
        rule(self._vhost.profile)
        if (floating := self._vhost.broker.floating_tag) is not None:
            floating.check("a binding", f"exchange '{self.name}'", rule)

    def _check_hashes(self, key: str, profile: Profile) -> None:
        limit = profile.max_topic_hashes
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
                node.children[word] = Node()
                self._words.setdefault(word, Word()).nodes += 1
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
            self._words[word].nodes -= 1
            if not self._words[word].nodes:
                del self._words[word]


def split_key(key: str) -> list[str]:
    """Split a key into words. The empty key has none, not one empty word (semantics.md 48)."""
    return key.split(".") if key else []
