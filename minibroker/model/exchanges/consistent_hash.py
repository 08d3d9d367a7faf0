"""The consistent hash exchange.

Source: RabbitMQ's `rabbitmq_consistent_hash_exchange` plugin; semantics.md 54. The hash function
differs from RabbitMQ's, so a key may map to a different queue. The share of keys that move when
queues are added or removed is the same. The algorithm is jump consistent hash (Lamping and Veach,
2014).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar

from ...errors import PreconditionFailed
from ...wire.amqp.encoded_properties import select_headers
from ...wire.fields import FieldValue, Table, type_name
from ..arguments import formatting
from ..message import Message
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration, canonical

if TYPE_CHECKING:
    from ..vhost import VHost

PROPERTIES = ("correlation_id", "message_id", "timestamp")
INTEGER = re.compile(r"[+-]?[0-9]+")


class Buckets:
    """Assigns consecutive buckets to bindings, in binding order and as many as their weights.

    The weights are stored in a Fenwick tree, so a removal renumbers the later buckets in O(log n).
    """

    __slots__ = ("_owners", "_slots", "_sums", "total")

    def __init__(self) -> None:
        self._refill([])

    def _refill(self, bindings: list[Binding]) -> None:
        self.total = 0
        self._slots: dict[Binding, int] = {}
        self._owners: dict[int, Binding] = {}
        self._sums = [0]
        """Item i is the total weight of the `i & -i` slots that end with slot i."""
        for binding in bindings:
            self.add(binding)

    def add(self, binding: Binding) -> None:
        """Append a binding's buckets."""
        sums, weight = self._sums, int(binding.routing_key)
        self._slots[binding] = slot = len(sums)
        self._owners[slot] = binding
        self.total += weight
        before = slot - 1
        while before > slot & (slot - 1):
            weight += sums[before]
            before &= before - 1
        sums.append(weight)

    def remove(self, binding: Binding) -> None:
        """Remove a binding's buckets."""
        slot, weight = self._slots.pop(binding), int(binding.routing_key)
        del self._owners[slot]
        self.total -= weight
        while slot < len(self._sums):
            self._sums[slot] -= weight
            slot += slot & -slot
        if len(self._sums) > 2 * len(self._slots) + 2:
            self._refill(list(self._slots))

    def owner(self, bucket: int) -> Binding:
        """Return the binding that owns a bucket, which must be below `total`."""
        sums, slot = self._sums, 0
        step = 1 << len(sums).bit_length()
        while step := step >> 1:
            if slot + step < len(sums) and sums[slot + step] <= bucket:
                slot += step
                bucket -= sums[slot]
        return self._owners[slot + 1]


class ConsistentHashExchange(Exchange):
    """An exchange that routes each message to one destination, chosen by a hash.

    It hashes the routing key, the header named by `hash-header`, or the property named by
    `hash-property`. A binding key is a weight: the number of buckets for its destination. A new
    binding takes over its share of the values and moves no other value. Matching is O(log total
    weight), and binding and unbinding are O(log bindings).
    """

    __slots__ = ("_buckets", "_header", "_property")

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
        self._buckets = Buckets()

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destination that owns the message's bucket, if there are any bindings."""
        return (self.owning_binding(message, keys).destination,) if self.is_bound else ()

    def owning_binding(self, message: Message, keys: tuple[str, ...]) -> Binding:
        """Return the binding that owns the message's bucket. `is_bound` must have been true."""
        bucket = _jump_hash(_hash(self._value_to_hash(message, keys)), self._buckets.total)
        return self._buckets.owner(bucket)

    def _value_to_hash(self, message: Message, keys: tuple[str, ...]) -> FieldValue:
        if self._header is not None:
            return select_headers(message.properties, (self._header,)).get(self._header)
        if self._property is not None:
            value: FieldValue = getattr(message.properties, self._property)
            return value
        return keys[0]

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
        self._buckets.add(binding)

    def _remove(self, binding: Binding) -> None:
        self._buckets.remove(binding)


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
