"""The consistent hash exchange.

Source: RabbitMQ's `rabbitmq_consistent_hash_exchange` plugin; semantics.md 54. The hash function
differs from RabbitMQ's, so a key may map to a different queue. The share of keys that move when
queues are added or removed is the same. The algorithm is jump consistent hash (Lamping and Veach,
2014).
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, ClassVar

from ...errors import PreconditionFailed
from ...wire.fields import FieldValue, Table, type_name
from ..arguments import formatting
from ..message import Message
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration, canonical

if TYPE_CHECKING:
    from ..vhost import VHost

PROPERTIES = ("correlation_id", "message_id", "timestamp")
INTEGER = re.compile(r"[+-]?[0-9]+")


class ConsistentHashExchange(Exchange):
    """An exchange that routes each message to one destination, chosen by a hash.

    It hashes the routing key, the header named by `hash-header`, or the property named by
    `hash-property`. A binding key is a weight: the number of buckets for its destination. A new
    binding takes over its share of the values and moves no other value. Matching is O(log total
    weight); the first match after a change is O(bindings).
    """

    __slots__ = ("_header", "_limits", "_owners", "_property")

    type: ClassVar[str] = "x-consistent-hash"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        self._header = _string_argument(declaration.arguments, "hash-header")
        self._property = _string_argument(declaration.arguments, "hash-property")
        if self._header is not None and self._property is not None:
            raise PreconditionFailed("hash-header and hash-property are mutually exclusive")
        if self._property is not None and self._property not in PROPERTIES:
            raise PreconditionFailed(f"Unsupported property: {self._property}")
        self.routes_by_key = self._header is None and self._property is None
        self._limits: list[int] = []
        self._owners: list[Destination] = []

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destination that owns the message's bucket, or none if there are
        no bindings.
        """
        if not self._limits:
            self._limits = self._upper_limits()
            self._owners = [binding.destination for binding in self.bindings]
        if not self._limits:
            return ()
        bucket = _jump_hash(_hash(self._value_to_hash(message, keys)), self._limits[-1])
        return (self._owners[bisect_right(self._limits, bucket)],)

    def owning_binding(self, message: Message, keys: tuple[str, ...]) -> Binding:
        """Return the binding that `match` would choose, without side effects. O(bindings).

        The exchange must have at least one binding.
        """
        limits = self._upper_limits()
        bucket = _jump_hash(_hash(self._value_to_hash(message, keys)), limits[-1])
        return list(self.bindings)[bisect_right(limits, bucket)]

    def _value_to_hash(self, message: Message, keys: tuple[str, ...]) -> FieldValue:
        if self._header is not None:
            return message.headers.get(self._header)
        if self._property is not None:
            value: FieldValue = getattr(message.properties, self._property)
            return value
        return keys[0]

    def _upper_limits(self) -> list[int]:
        # Store only the upper bound of each binding's buckets, so that a weight of a million costs
        # no more than a weight of 1.
        return list(accumulate(int(binding.routing_key) for binding in self.bindings))

    def validate(self, binding: Binding) -> None:
        """Raise `PreconditionFailed` unless the binding key is a positive integer."""
        key = binding.routing_key
        if INTEGER.fullmatch(key) is None:
            raise PreconditionFailed(
                f"The binding key must be an integer: {formatting.erlang_term(key)}"
            )
        if int(key) < 1:
            raise PreconditionFailed("The binding key must be greater than 0")

    def _add(self, binding: Binding) -> None:
        self._limits = []

    def _remove(self, binding: Binding) -> None:
        self._limits = []

    def _check(self) -> None:
        super()._check()
        if self._limits:
            assert self._owners == [binding.destination for binding in self.bindings]
            assert self._limits == sorted(set(self._limits))


def _string_argument(arguments: Table, name: str) -> str | None:
    if name not in arguments:
        return None
    value = arguments[name]
    if not isinstance(value, str):
        raise PreconditionFailed(f"invalid arg '{name}': expected longstr, got {type_name(value)}")
    return value


def _hash(value: FieldValue) -> int:
    """Return a 64-bit hash that, unlike Python's `hash`, is the same in every process."""
    import hashlib  # noqa: PLC0415 -- loads OpenSSL, which most brokers do not need

    text = value if isinstance(value, str) else repr(canonical(value))
    digest = hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=8).digest()
    return int.from_bytes(digest, "big")


def _jump_hash(key: int, buckets: int) -> int:
    """Map a 64-bit key to a bucket. Adding the n-th bucket moves 1/n of the keys into it."""
    bucket, following = 0, 0
    while following < buckets:
        bucket = following
        key = (key * 2862933555777941757 + 1) & 0xFFFFFFFFFFFFFFFF
        # Use 53 bits, the precision of a float.
        following = int((bucket + 1) * ((1 << 53) / ((key >> 11) + 1)))
    return bucket
