"""The interface through which a durable delayed exchange persists the messages that it holds.

`minibroker.storage.journal.stores` implements it. `model.journal` explains why it is a plain class.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING

from ..message import Message

if TYPE_CHECKING:
    from .schedule import DelayedPage


class AbstractExchangeStore:
    """The store of one durable delayed exchange. Callers must hold the broker lock."""

    __slots__ = ()

    @abstractmethod
    def on_held(self, message: Message, arrival: int, due: int) -> Message:
        """Record that a message is held until `due`. Returns it, or a copy to hold instead."""

    @abstractmethod
    def on_released(self, message: Message, arrival: int) -> None:
        """Record that the exchange has released the message with the number `arrival`."""

    @abstractmethod
    def on_page_discarded(self, page: DelayedPage) -> None:
        """Record that all messages of a page are dropped, without loading them."""

    @abstractmethod
    def page_end(self, position: int) -> int:
        """Return the log position at which a page that starts at `position` must end."""

    @abstractmethod
    def load(self, position: int) -> Message:
        """Load the message at a log position. Raises `InternalError` if that fails."""

    @abstractmethod
    def load_ids(self, page: DelayedPage) -> list[str | None]:
        """Load the message IDs of a page. Raises `InternalError` if that fails."""

    @abstractmethod
    def correction(self, position: int) -> int:
        """Return the milliseconds by which a stored message is due before its stored time."""
