"""The fanout exchange.

Source: AMQP 0-9-1 section 3.1.3.2; semantics.md 47.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from ..message import Message
from .exchange import Destination, Exchange


class FanoutExchange(Exchange):
    """An exchange that routes to all bound destinations and ignores routing keys."""

    __slots__ = ()

    type: ClassVar[str] = "fanout"

    def match(self, message: Message, keys: tuple[str, ...]) -> Sequence[Destination]:
        """Return all bound destinations."""
        return [binding.destination for binding in self.bindings]
