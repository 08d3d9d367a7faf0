"""The interface through which a durable delayed exchange persists the messages that it holds.

`minibroker.storage.journal.stores` implements it. `model.journal` explains why it is a plain class.
"""

from __future__ import annotations

from abc import abstractmethod

from ..message import Message


class AbstractExchangeStore:
    """The store of one durable delayed exchange. Callers must hold the broker lock."""

    __slots__ = ()

    @abstractmethod
    def on_held(self, message: Message, arrival: int, due: int) -> None:
        """Record that the exchange holds a message until the time `due`."""

    @abstractmethod
    def on_released(self, message: Message, arrival: int) -> None:
        """Record that the exchange has released the message with the number `arrival`."""
