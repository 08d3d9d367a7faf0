"""Discards the messages of one queue in a control rerun, to show whether the test can fail."""

from __future__ import annotations

from ...model import credit
from ...model.channel import Channel
from ...model.queues import Entry
from ..faults.case import Action, Case
from ..kit_broker import TestBroker
from ..watching.messages import original_of

CONTROL = "control"
"""The name that takes the place of a fault in the case of a control rerun."""


def control_case(label: str) -> str:
    """Return the case that selects the control rerun of a queue."""
    return f"{CONTROL}:{label}"


class Control:
    """Discards deliveries, however their messages have entered the queue.

    Call its methods with the broker's lock held.
    """

    def __init__(self, place: str) -> None:
        self.place = place
        self.discarded: list[Entry] = []
        self._unsettled: list[tuple[Channel, int]] = []

    def discard(self, broker: TestBroker, case: Case) -> None:
        """Withhold a delivery from its consumer, and remove the message from its queue."""
        assert case.entry is not None
        assert case.channel is not None
        case.dropped = True
        if not self._unsettled:  # a queue must not be modified while it is delivering
            action = Action("discard()", later=lambda _: self._settle(broker), delay=0)
            broker.faults._when_idle.add(Case("ack", case.connection, actions=[action]))
        self._unsettled.append((case.channel, case.entry.tag))
        self.discarded.append(case.entry)

    def _settle(self, broker: TestBroker) -> None:
        with broker._model.lock, broker.recorder.paused():  # the application has not acked them
            for channel, tag in self._unsettled:  # each ack may cause another delivery
                credit.settle(channel, [tag], "ack")
            self._unsettled.clear()

    def restore(self) -> None:
        """Enqueue the discarded messages again, to end a test that cannot be interrupted."""
        for entry in self.discarded:
            if not entry.queue.deleted:
                entry.queue.push(original_of(entry))
