"""Applies the broker's memory limit to MQTT state that flow control does not cover.

Messages are counted by their queues, and their publishers block at the limit. Subscriptions, wills
and the clearing of retained messages must keep working during the alarm, so they may use a fixed
headroom above the limit instead.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...model.alarm import MemoryAlarm
from ...model.queues import BaseQueue

QUEUE_BYTES = 5000
"""Estimated memory of an empty queue, in bytes."""
MIN_HEADROOM = 32 << 20
"""The minimum headroom in bytes. The message that raises the alarm may already use half of it."""


def has_headroom(alarm: MemoryAlarm | None) -> bool:
    """Return whether memory use is at most a quarter, or `MIN_HEADROOM`, above the limit."""
    if alarm is None or not alarm.active:
        return True
    return alarm.used <= alarm.limit + max(alarm.limit // 4, MIN_HEADROOM)


@dataclass(eq=False)
class _Reservation:
    """The bytes reserved for one queue. It is the queue's deletion listener."""

    reservations: dict[BaseQueue, _Reservation]
    alarm: MemoryAlarm
    queue: BaseQueue
    size: int = 0

    def queue_deleted(self) -> None:
        del self.reservations[self.queue]
        self.alarm.release(self.size)


class QueueMemory:
    """Counts session and will queues towards the memory limit until they are deleted."""

    def __init__(self) -> None:
        self._reservations: dict[BaseQueue, _Reservation] = {}

    def count(self, queue: BaseQueue, binding_bytes: int = 0) -> None:
        """Count a queue and the memory of its bindings, replacing any earlier count."""
        alarm = queue.vhost.broker.alarm
        if alarm is None or queue.deleted:
            return
        reservation = self._reservations.get(queue)
        if reservation is None:
            reservation = self._reservations[queue] = _Reservation(self._reservations, alarm, queue)
            queue.vhost.add_deletion_listener(queue, reservation)
        before, reservation.size = reservation.size, QUEUE_BYTES + binding_bytes
        if reservation.size > before:
            alarm.reserve(reservation.size - before)
        else:
            alarm.release(before - reservation.size)
