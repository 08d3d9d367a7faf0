"""The `x-local-random` and `x-modulus-hash` exchanges, which pick one destination per message.

Source: RabbitMQ's `rabbit_exchange_type_local_random` and `rabbit_exchange_type_modulus_hash`.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar
from zlib import crc32

from ...errors import PreconditionFailed
from ..message import Message
from .exchange import Binding, Destination, Exchange, ExchangeDeclaration

if TYPE_CHECKING:
    from ..vhost import VHost


class PickingExchange(Exchange):
    """The base class of exchanges that route to one destination and ignore binding keys."""

    __slots__ = ()

    @abstractmethod
    def pick(self, keys: tuple[str, ...]) -> Destination | None:
        """Return the destination for the next message with these keys, without side effects."""

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return the picked destination, or none if there are no bindings."""
        picked = self.pick(keys)
        return () if picked is None else (picked,)

    def _destinations(self) -> list[Destination]:
        return list(dict.fromkeys(binding.destination for binding in self.bindings))


class LocalRandomExchange(PickingExchange):
    """An exchange that picks queues round-robin, for repeatable tests. RabbitMQ picks randomly."""

    __slots__ = ("_turn",)

    type: ClassVar[str] = "x-local-random"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        self.routes_by_key, self.is_round_robin = False, True
        self._turn = 0

    def pick(self, keys: tuple[str, ...]) -> Destination | None:
        """Return the next destination in round-robin order."""
        destinations = self._destinations()
        return destinations[self._turn % len(destinations)] if destinations else None

    def advance_round_robin(self) -> None:
        """Advance to the next destination."""
        self._turn += 1

    def validate(self, binding: Binding) -> None:
        """Raise `PreconditionFailed` unless the binding is to a classic queue and has no key."""
        if binding.routing_key:
            raise PreconditionFailed(f"Non empty binding '{binding.routing_key}' key not permitted")
        if isinstance(binding.destination, Exchange):
            raise PreconditionFailed("Destination not found")
        kind = binding.destination.kind
        if kind != "classic":
            raise PreconditionFailed(
                f"Queue type rabbit_{kind}_queue not valid for this exchange type"
            )


class ModulusHashExchange(PickingExchange):
    """An exchange that picks by a hash of the routing keys. The hash differs from RabbitMQ's."""

    __slots__ = ()

    type: ClassVar[str] = "x-modulus-hash"

    def pick(self, keys: tuple[str, ...]) -> Destination | None:
        """Return the destination for these keys, which is stable until the bindings change."""
        destinations = sorted(self._destinations(), key=lambda each: each.name)
        if not destinations:
            return None
        return destinations[crc32("\0".join(keys).encode()) % len(destinations)]
