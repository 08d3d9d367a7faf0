"""All records other than messages: their values as bytes, and back.

`fact` makes most of them, as MessagePack; the other functions take the values out of an object of
the model. Long lists of numbers are arrays of 64 bits, little-endian; AMQP tables are encoded as
AMQP does it. `values_of` reads any of them.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Iterable, Sequence
from typing import Any

import msgpack

from ...model.access import Permissions, TopicPermissions
from ...model.exchanges import Binding, Exchange
from ...model.limits import Limits
from ...model.policy import Policy
from ...model.queues import BaseQueue
from ...model.queues.paged import Page
from ...model.users import User
from ...wire.amqp import encode_table
from ..segments.record import numbers, to_bytes
from . import kinds

Fact = tuple[int, bytes]
"""Kind and payload of a record."""
NUMBER = struct.Struct("<I")
_LEVEL = struct.Struct("<II")
"""The number of a place, and a priority in it."""


def packed(values: object) -> bytes:
    """Values as MessagePack. Raises TypeError or ValueError for what it cannot carry."""
    try:
        data = msgpack.packb(values)
    except OverflowError:
        raise ValueError(f"a number does not fit 64 bits: {values!r:.200}") from None
    assert data is not None  # which only a stream gives
    return bytes(data)


def fact(kind: int, *values: object) -> Fact:
    """A record that is MessagePack: `kinds.FIELDS` says of which values."""
    return kind, packed(values)


def values_of(kind: int, payload: bytes) -> list[Any]:
    """The values in a record, as `kinds.FIELDS` names them.

    Raises ValueError for an unknown kind, and one of `messages.NONSENSE` for a wrong payload.
    """
    if kind not in kinds.FIELDS:
        raise ValueError(f"unknown kind of record: {kind}")
    if kind in {kinds.SETTLED, kinds.DELIVERED}:
        return [*NUMBER.unpack_from(payload), numbers(payload, NUMBER.size)]
    if kind == kinds.PAGES:
        rows = msgpack.unpackb(payload[_LEVEL.size :])
        return [*_LEVEL.unpack_from(payload), [_page(*row) for row in rows]]
    if kind == kinds.LOOSE:
        level, values = _LEVEL.unpack_from(payload), numbers(payload, _LEVEL.size)
        third = len(values) // 3
        return [*level, values[:third], values[third : 2 * third], values[2 * third :]]
    found: list[Any] = msgpack.unpackb(payload, strict_map_key=False)
    return found


def _page(first: int, count: int, weight: int, seqs: bytes | None, positions: bytes) -> Page:
    found = range(first, first + count) if seqs is None else numbers(seqs)
    return Page(found, numbers(positions), weight)


# -- the entries of a place


def settled(place: int, seqs: Iterable[int]) -> Fact:
    """Entries of a place are done with."""
    return kinds.SETTLED, NUMBER.pack(place) + to_bytes(array("Q", seqs))


def delivered(place: int, seqs: Iterable[int]) -> Fact:
    """Consumers have entries of a place."""
    return kinds.DELIVERED, NUMBER.pack(place) + to_bytes(array("Q", seqs))


def place(
    number: int,
    last_seq: int,
    expiring: bool = False,
    first: int = 0,
    size: int = 0,
    rows: Sequence[object] = (),
) -> Fact:
    """A place: the last number in it, whether entries expire, where a stream begins and its bytes.

    `rows` tell what came back to a quorum queue: see `places.row`; the old number is 0 here.
    """
    return fact(kinds.PLACE, number, last_seq, expiring, first, size, rows)


def pages(number: int, priority: int, several: Sequence[Page]) -> Fact:
    """Entries of a place, by whole pages."""
    rows = [
        (
            page.seqs[0],
            len(page),
            page.weight,
            None if isinstance(page.seqs, range) else to_bytes(array("Q", page.seqs)),
            to_bytes(page.positions),
        )
        for page in several
    ]
    return kinds.PAGES, _LEVEL.pack(number, priority) + packed(rows)


def loose(number: int, priority: int, entries: Sequence[tuple[int, int, int]]) -> Fact:
    """Entries of a place one by one: number, position and share, in the order of numbers."""
    columns = b"".join(to_bytes(array("Q", column)) for column in zip(*entries, strict=True))
    return kinds.LOOSE, _LEVEL.pack(number, priority) + columns


# -- what there is


def exchange_added(vhost: str, exchange: Exchange, place: int) -> Fact:
    """There is an exchange; place 0: it holds nothing."""
    return fact(
        kinds.EXCHANGE_ADDED,
        vhost,
        exchange.name,
        exchange.type,
        exchange.auto_delete,
        exchange.internal,
        encode_table(exchange.arguments),
        place,
    )


def queue_added(queue: BaseQueue, place: int) -> Fact:
    """There is a queue."""
    declaration = queue.declaration
    return fact(
        kinds.QUEUE_ADDED,
        place,
        declaration.vhost,
        declaration.name,
        declaration.auto_delete,
        declaration.server_named,
        queue.kind,
        queue.declared.max_priority is not None or queue.kind == "quorum",
        encode_table(declaration.arguments),
    )


def bound(kind: int, vhost: str, binding: Binding) -> Fact:
    """There is a binding (`kinds.BOUND`), or there is not any more (`kinds.UNBOUND`)."""
    return fact(
        kind,
        vhost,
        binding.source.name,
        not isinstance(binding.destination, Exchange),
        binding.destination.name,
        binding.routing_key,
        encode_table(binding.arguments),
    )


def user_added(user: User) -> Fact:
    """There is a user, with these tags and limit of connections."""
    return fact(kinds.USER_ADDED, user.name, sorted(user.tags), user.connections)


def permissions_set(
    user: str, vhost: str, permissions: Permissions | None, topics: Iterable[TopicPermissions]
) -> Fact:
    """What a user may do in a virtual host; None: it may not connect there."""
    return fact(
        kinds.PERMISSIONS_SET,
        user,
        vhost,
        permissions and [permissions.configure, permissions.write, permissions.read],
        [[topic.exchange, topic.write, topic.read] for topic in topics],
    )


def policy_set(vhost: str, policy: Policy, operator: bool) -> Fact:
    """There is a policy."""
    return fact(
        kinds.POLICY_SET,
        vhost,
        policy.name,
        operator,
        policy.pattern,
        encode_table(policy.definition),
        policy.priority,
        policy.apply_to,
    )


def limits_set(vhost: str | None, limits: Limits) -> Fact:
    """How many there may be in a virtual host, or with None in the whole broker."""
    return fact(kinds.LIMITS_SET, vhost, limits.queues, limits.exchanges, limits.connections)
