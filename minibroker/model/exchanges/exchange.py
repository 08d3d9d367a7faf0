"""The base class of all exchange types, which manages their bindings.

An exchange only matches a message against its own bindings. The router follows exchange-to-exchange
bindings and alternate exchanges, and removes duplicate queues. Not thread-safe: callers must hold
the broker lock.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, ClassVar

from ...errors import PreconditionFailed
from ...wire.fields import FieldValue, Table, type_name
from ..arguments.formatting import resource_label
from ..message import Message
from ..queues import BaseQueue
from .store import AbstractExchangeStore

if TYPE_CHECKING:
    from ..vhost import VHost

type Destination = BaseQueue | Exchange
"""The target of a binding. Compared by identity."""

type BindingIdentity = tuple[Destination, str, Hashable]
type RoutePattern = tuple[Hashable, ...] | bytes | None


@dataclass(slots=True, eq=False)
class ExchangeDeclaration:
    """The fields of `exchange.declare`. The exchange takes ownership of `arguments`."""

    name: str
    type: str = "direct"
    durable: bool = False
    auto_delete: bool = False
    internal: bool = False
    arguments: Table = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Binding:
    """A binding from an exchange to a queue or another exchange.

    Treat instances as immutable; `arguments` is not copied. Two bindings of one exchange have equal
    `identity` values if AMQP considers them the same. `order` increases with each binding added to
    the exchange.
    """

    source: Exchange
    destination: Destination
    routing_key: str
    arguments: Table
    identity: BindingIdentity = field(init=False, repr=False)
    order: int = field(init=False, repr=False, default=0)

    def __post_init__(self) -> None:
        self.identity = _identity(self.destination, self.routing_key, self.arguments)

    @property
    def survives_restart(self) -> bool:
        """Whether the binding survives a restart, which requires both ends to
        (semantics.md 125).
        """
        return self.source.survives_restart and self.destination.survives_restart


class Exchange(ABC):
    """The abstract base class of exchanges, which map messages to destinations.

    `alternate` is the name of the effective alternate exchange, from the argument or from a policy.
    The router maintains `route_cache`, and the publish fast path reads it. If `routes_by_key` is
    false, the destinations depend on more than the routing keys, so no route through this exchange
    may be cached.
    """

    __slots__ = (
        "_bindings",
        "_by_destination",
        "_lazy_bindings",
        "_next_order",
        "alternate",
        "arguments",
        "auto_delete",
        "durable",
        "extra_copies",
        "internal",
        "is_round_robin",
        "name",
        "published",
        "route_cache",
        "routes_by_key",
        "store",
    )

    type: ClassVar[str]

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        self.name = declaration.name
        self.durable = declaration.durable
        self.auto_delete = declaration.auto_delete
        self.internal = declaration.internal
        self.arguments = declaration.arguments
        self.alternate = parse_alternate_exchange(self.arguments, self.name, vhost.name)
        self.route_cache: dict[str, tuple[BaseQueue, ...]] = {}
        self.routes_by_key = True
        self.is_round_robin = False
        """Whether `advance_round_robin` must be called for each routed message."""
        self.store: AbstractExchangeStore | None = None
        """The store that persists held messages, if they must survive a restart."""
        self._bindings: dict[BindingIdentity, Binding] = {}
        self._by_destination: dict[Destination, dict[BindingIdentity, Binding]] = {}
        self._lazy_bindings: Iterable[Binding] = ()
        """Bindings passed to `bind_lazily` that have not been added yet."""
        self._next_order = 0
        self.published = 0
        """The number of messages published to the exchange."""
        self.extra_copies = 0
        """Messages routed out minus messages published. Negative if many were unroutable."""

    @property
    def survives_restart(self) -> bool:
        """Whether the exchange survives a restart."""
        return self.durable

    def bind(self, binding: Binding) -> bool:
        """Add a binding. Returns False if it already exists. O(1).

        Raises `PreconditionFailed`, without changing anything, if the binding is invalid for this
        exchange type.
        """
        identity = binding.identity
        if identity in self._loaded_bindings:
            return False
        self.validate(binding)
        self._next_order = binding.order = self._next_order + 1
        self._bindings[identity] = binding
        self._by_destination.setdefault(binding.destination, {})[identity] = binding
        self._add(binding)
        return True

    def bind_lazily(self, bindings: Iterable[Binding]) -> None:
        """Register bindings to be added on first use. The exchange must have no bindings yet.

        A broker forked for a test has many exchanges, and the test uses few of them.
        """
        self._lazy_bindings = bindings

    @property
    def _loaded_bindings(self) -> dict[BindingIdentity, Binding]:
        if self._lazy_bindings:
            self._load_lazy_bindings()
        return self._bindings

    def _load_lazy_bindings(self) -> None:
        """Add the lazy bindings. Any code that reads the bindings must call this first."""
        late, self._lazy_bindings = self._lazy_bindings, ()
        for binding in late:
            self.bind(binding)

    def find(self, destination: Destination, routing_key: str, arguments: Table) -> Binding | None:
        """Return the binding with this destination, key and arguments, or None. O(1)."""
        return self._loaded_bindings.get(_identity(destination, routing_key, arguments))

    def has_binding_to(self, destination: Destination) -> bool:
        """Return whether the exchange has any binding to a destination. O(1)."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        return destination in self._by_destination

    def bindings_to(self, destination: Destination) -> list[Binding]:
        """Return all bindings to a destination, in time proportional to their number."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        return list(self._by_destination.get(destination, {}).values())

    def unbind(self, destination: Destination, routing_key: str, arguments: Table) -> bool:
        """Remove a binding. Returns False if it does not exist. O(1)."""
        binding = self._loaded_bindings.pop(_identity(destination, routing_key, arguments), None)
        if binding is None:
            return False
        remaining = self._by_destination[destination]
        del remaining[binding.identity]
        if not remaining:
            del self._by_destination[destination]
        self._remove(binding)
        return True

    def unbind_all(self, destination: Destination) -> int:
        """Remove all bindings to a destination and return their number. O(removed bindings)."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        removed = self._by_destination.pop(destination, {})
        for identity, binding in removed.items():
            del self._bindings[identity]
            self._remove(binding)
        return len(removed)

    @property
    def bindings(self) -> Collection[Binding]:
        """A live view of all bindings in the order they were added. Do not keep a reference."""
        return self._loaded_bindings.values()

    @property
    def is_bound(self) -> bool:
        """Whether the exchange is the source of any binding."""
        return bool(self._loaded_bindings)

    def route_pattern(self, message: Message) -> RoutePattern:
        """Return a value that only messages with the same matches share, or None if unknown."""
        return None

    @abstractmethod
    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destinations that match a message, without side effects.

        `keys` has the message's own routing key first. The result is in binding order for each key,
        and may contain duplicates.
        """

    def advance_round_robin(self) -> None:  # noqa: B027 -- most types are not round-robin
        """Advance to the next destination after a message was routed to the result of `match`."""

    def would_hold(self, message: Message) -> bool:
        """Return whether `hold` would hold the message, without side effects."""
        return False

    def hold(self, message: Message) -> bool:
        """Hold the message for later, if this type does that. Returns False to route it now."""
        return False

    def delete(self) -> None:  # noqa: B027 -- most types hold nothing
        """Discard any held messages, because the exchange is being deleted."""

    def validate(self, binding: Binding) -> None:  # noqa: B027 -- most types accept any binding
        """Raise `PreconditionFailed` if a binding is invalid for this exchange type."""

    def _add(self, binding: Binding) -> None:  # noqa: B027 -- some types need no index
        """Add a binding to the index that `match` reads after `_load_lazy_bindings`."""

    def _remove(self, binding: Binding) -> None:  # noqa: B027 -- some types need no index
        """Remove a binding from the index that `match` reads."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r} {len(self.bindings)} bindings>"


def parse_alternate_exchange(arguments: Table, name: str, vhost: str) -> str | None:
    """Return the `alternate-exchange` argument, or None if it is absent.

    Raises `PreconditionFailed` if it is not a string.
    """
    if "alternate-exchange" not in arguments:
        return None
    alternate = arguments["alternate-exchange"]
    if not isinstance(alternate, str):
        raise PreconditionFailed(
            f"invalid type '{type_name(alternate)}' for arg 'alternate-exchange' "
            f"in {resource_label('exchange', name, vhost)}"
        )
    return alternate


def canonical(value: FieldValue) -> Hashable:
    """Return a hashable form of a field value that also distinguishes its AMQP type.

    Python considers 1, 1.0, True and Decimal(1) equal, but AMQP does not. Raises `TypeError` for a
    value that is not an AMQP field value.
    """
    kind = type_name(value)
    if isinstance(value, Mapping):
        return kind, tuple((key, canonical(value[key])) for key in sorted(value))
    if isinstance(value, list | tuple):
        return kind, tuple(canonical(member) for member in value)
    if isinstance(value, datetime):
        return kind, int(value.timestamp())
    if isinstance(value, float):
        return kind, repr(value)
    return kind, bytes(value) if isinstance(value, bytearray) else value


def _identity(destination: Destination, routing_key: str, arguments: Table) -> BindingIdentity:
    # Almost all bindings have no arguments, and `canonical` never returns the empty tuple.
    return destination, routing_key, canonical(arguments) if arguments else ()
