"""Records the deliveries to the application in one run, as evidence for the diagnosis."""

from __future__ import annotations

from typing import NamedTuple

from ...model.message import Message
from ..faults.case import Case
from .application import Application
from .failures import Event


class Input(NamedTuple):
    """The queue from which a consumer last received a message."""

    place: str
    auto_ack: bool


class Deliveries:
    """The deliveries to the application. Call with the broker's lock held."""

    def __init__(self) -> None:
        self._delivered: set[tuple[str, Message]] = set()
        self._last_input: dict[object, Input] = {}
        self.places: set[str] = set()
        """The places from which the application has received a message."""
        self.settled_inputs: dict[str, Input] = {}
        """By place, the input that a consumer had already settled when it published there."""
        self.repeated: dict[Message, str] = {}
        """The messages that the application received again after the fault, with their queues."""
        self.has_withheld_message = False
        """Whether the message of a delivery that the fault withheld has arrived since."""

    def add(self, place: str, message: Message) -> bool:
        """Record a delivery, and return whether the message was delivered from there before."""
        is_known = (place, message) in self._delivered
        self._delivered.add((place, message))
        self.places.add(place)
        return is_known

    def note_order(self, application: Application, case: Case, event: Event) -> None:
        """Detect a consumer that publishes while it holds no unacked delivery."""
        consumer = application.consumer_of(case.connection)
        if case.kind in {"delivery", "get"} and not event.is_excluded:
            self._last_input[consumer] = Input(event.place, event.auto_ack)
        source = self._last_input.get(consumer) if case.kind == "publish" else None
        if source is not None and not application.holds_deliveries(consumer):
            self.settled_inputs[event.place] = source
