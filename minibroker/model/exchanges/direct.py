"""The direct exchange and the default exchange.

Source: AMQP 0-9-1 section 3.1.3.1; semantics.md 26, 41 and 47.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar, NoReturn

from ...errors import AccessRefused
from ...wire.fields import Table
from ..message import Message
from .exchange import Binding, BindingIdentity, Destination, Exchange, ExchangeDeclaration

if TYPE_CHECKING:
    from ..vhost import VHost


class DirectExchange(Exchange):
    """An exchange that routes to bindings whose key equals the routing key.

    Binding and matching are O(1).
    """

    __slots__ = ("_table",)

    type: ClassVar[str] = "direct"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        # One dict per key: growing a tuple would be quadratic for a key with many bindings, and the
        # router caches a tuple anyway.
        self._table: dict[str, dict[BindingIdentity, Binding]] = {}

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the destinations whose binding key equals one of the keys."""
        if self._lazy_bindings:
            self._load_lazy_bindings()
        table = self._table
        bound = {key: table[key] for key in keys if key in table}  # CC and BCC can repeat a key
        return [binding.destination for each in bound.values() for binding in each.values()]

    def _add(self, binding: Binding) -> None:
        self._table.setdefault(binding.routing_key, {})[binding.identity] = binding

    def _remove(self, binding: Binding) -> None:
        bound = self._table[binding.routing_key]
        del bound[binding.identity]
        if not bound:
            del self._table[binding.routing_key]


class DefaultExchange(Exchange):
    """The nameless exchange, which routes to the queue named by the routing key.

    The virtual host, not the router, maintains its `route_cache`, which maps every queue name to
    `(queue,)`.
    """

    __slots__ = ("replies",)

    type: ClassVar[str] = "direct"

    def __init__(self, vhost: VHost) -> None:
        super().__init__(ExchangeDeclaration("", durable=True), vhost)
        self.routes_by_key = False
        self.replies = vhost.replies

    def bind(self, binding: Binding) -> NoReturn:
        """Raise `AccessRefused`: the default exchange has only implicit bindings."""
        raise default_exchange_error()

    def unbind(self, destination: Destination, routing_key: str, arguments: Table) -> NoReturn:
        """Raise `AccessRefused`: the implicit bindings cannot be removed."""
        raise default_exchange_error()

    @property
    def bindings(self) -> Collection[Binding]:
        """The implicit bindings, one per queue (semantics.md 41). O(queues)."""
        return [Binding(self, queue, name, {}) for name, (queue,) in self.route_cache.items()]

    def bindings_to(self, destination: Destination) -> list[Binding]:
        """Return the implicit binding of a queue, or an empty list for an exchange."""
        is_queue = self.route_cache.get(destination.name) == (destination,)
        return [Binding(self, destination, destination.name, {})] if is_queue else []

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the queues and direct reply-to addresses named by the keys."""
        found: list[Destination] = []
        for key in keys:
            queues = self.route_cache.get(key)
            if queues is not None:
                found.extend(queues)
            elif key in self.replies:
                found.append(self.replies[key])
        return found


def default_exchange_error() -> AccessRefused:
    """Build the error for declaring, deleting, binding or unbinding the default exchange."""
    return AccessRefused("operation not permitted on the default exchange")
