"""The state of two kinds of fault: delayed publisher confirms and blocked publishers."""

from __future__ import annotations

from collections.abc import Container

from ...clock import Duration, parse_duration
from ...history.trail import format_time
from ...model.broker_model import BrokerModel
from ...model.events import Confirmed
from ...model.flow_control import DISK, MEMORY
from ...model.naming import describe_channel
from ...model.timers import Timer
from ...model.vhost import VHost


class DelayedConfirms:
    """The publisher confirms that faults are holding back. Call with the broker's lock held."""

    def __init__(self, model: BrokerModel) -> None:
        self._model = model
        self._held: dict[Timer, Confirmed] = {}
        """Confirms by timer. The timer is not set if the confirm waits for `release`."""

    def hold(self, event: Confirmed, delay: int | None) -> None:
        """Send a confirm after `delay` milliseconds on the broker's clock, or on `release` if
        `None`.
        """
        timer: Timer = self._model.timers.new(lambda _: self._send(timer))
        self._held[timer] = event
        if delay is not None:
            timer.set(self._model.now() + delay)

    def release(self, except_vhosts: Container[str] = ()) -> None:
        """Send the held confirms in publish order, except for those in `except_vhosts`."""
        for timer, event in list(self._held.items()):
            if event.channel.connection.vhost.name not in except_vhosts:
                timer.clear()
                self._send(timer)

    def _send(self, timer: Timer) -> None:
        event = self._held.pop(timer)
        if not event.channel.closed:
            event.channel.connection._send(event)

    def reasons(self, vhosts: Container[VHost]) -> list[str]:
        """Describe each confirm that is held for an open channel in these virtual hosts."""
        return [
            _describe_held(event, timer)
            for timer, event in self._held.items()
            if not event.channel.closed and event.channel.connection.vhost in vhosts
        ]


def _describe_held(event: Confirmed, timer: Timer) -> str:
    name = f"the confirm of publish {event.tag} on {describe_channel(event.channel)}"
    if timer.when is None:
        return f"{name} is held until faults.release()"
    return f"{name} is delayed until {format_time(timer.when)}"


class PublisherBlock:
    """A simulated resource alarm that blocks publishers. Call with the broker's lock held."""

    def __init__(self, model: BrokerModel) -> None:
        self._model = model
        self._end_timer = model.timers.new(lambda _: self.end())
        self.active = False

    @property
    def reason(self) -> str:
        """The alarm to simulate: not one that the next consumed message would clear."""
        return MEMORY if self._model.message_counter is None else DISK

    def begin(self, duration: Duration | None) -> None:
        """Block publishers for `duration` on the broker's clock, or until `end` if it is `None`.

        This replaces the end time of an earlier call. Raises ValueError for an invalid duration.
        """
        milliseconds = None if duration is None else parse_duration(duration)
        self._end_timer.clear()
        if milliseconds is not None:
            self._end_timer.set(self._model.now() + milliseconds)
        self.active = True
        self._model.flow_control.block(
            self.reason, lambda: "publishers are blocked by an injected fault"
        )

    def end(self) -> None:
        """Clear the simulated alarm, if it is active."""
        self._end_timer.clear()
        if self.active:
            self.active = False
            self._model.flow_control.unblock(self.reason)
