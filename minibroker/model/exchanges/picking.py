"""Exchanges that pick one of their destinations.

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
    """A message goes to one destination, whatever the binding keys."""

    __slots__ = ()

    @abstractmethod
    def pick(self, keys: tuple[str, ...]) -> Destination | None:
        """Who gets the next message with these keys; asking changes nothing."""

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """The one that is picked; none without bindings."""
        picked = self.pick(keys)
        return () if picked is None else (picked,)

    def _destinations(self) -> list[Destination]:
        return list(dict.fromkeys(binding.destination for binding in self.bindings))


class LocalRandomExchange(PickingExchange):
    """Picks its queues in turn. RabbitMQ picks at random; turns can be repeated in a test."""

    __slots__ = ("_turn",)

    type: ClassVar[str] = "x-local-random"

    def __init__(self, declaration: ExchangeDeclaration, vhost: VHost) -> None:
        super().__init__(declaration, vhost)
        self.routes_by_key, self.takes_turns = False, True
        self._turn = 0

    def pick(self, keys: tuple[str, ...]) -> Destination | None:
        """The destination whose turn it is."""
        destinations = self._destinations()
        return destinations[self._turn % len(destinations)] if destinations else None

    def next_turn(self) -> None:
        """Go on to the next destination."""
        self._turn += 1

    def validate(self, binding: Binding) -> None:
        """Refuse all but classic queues without a key. Raises PreconditionFailed."""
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
    """Picks by a hash of the routing keys, which is another hash than RabbitMQ's."""

    __slots__ = ()

    type: ClassVar[str] = "x-modulus-hash"

    def pick(self, keys: tuple[str, ...]) -> Destination | None:
        """The same destination for the same keys, as long as the bindings are the same."""
        destinations = sorted(self._destinations(), key=lambda each: each.name)
        if not destinations:
            return None
        return destinations[crc32("\0".join(keys).encode()) % len(destinations)]
