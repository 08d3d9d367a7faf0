"""What a fault holds back: confirms that are told later, and publishers that wait."""

from __future__ import annotations

from collections.abc import Container

from ...clock import Duration, parse_duration
from ...events import Confirmed
from ...model.broker_model import BrokerModel
from ...model.gate import DISK, MEMORY
from ...model.naming import name_of_channel
from ...model.timers import Timer
from ...model.vhost import VHost
from ..texts import shown_time


class LateConfirms:
    """The held confirms of one broker. Called under its lock."""

    def __init__(self, model: BrokerModel) -> None:
        self._model = model
        self._held: dict[Timer, Confirmed] = {}
        """Each by its timer, which is not set for one that waits for `release`."""

    def hold(self, event: Confirmed, delay: int | None) -> None:
        """Tell a confirm after so many milliseconds of the broker's clock; None: at `release`."""
        timer: Timer = self._model.timers.new(lambda _: self._tell(timer))
        self._held[timer] = event
        if delay is not None:
            timer.set(self._model.now() + delay)

    def release(self, but: Container[str] = ()) -> None:
        """Tell them in the order of their publishes, `but` for those of these virtual hosts."""
        for timer, event in list(self._held.items()):
            if event.channel.connection.vhost.name not in but:
                timer.clear()
                self._tell(timer)

    def _tell(self, timer: Timer) -> None:
        event = self._held.pop(timer)
        if not event.channel.closed:
            event.channel.connection.send(event)

    def reasons(self, vhosts: Container[VHost]) -> list[str]:
        """Which are held for an open channel of these virtual hosts, each in a sentence."""
        return [
            _shown(event, timer)
            for timer, event in self._held.items()
            if not event.channel.closed and event.channel.connection.vhost in vhosts
        ]


def _shown(event: Confirmed, timer: Timer) -> str:
    name = f"the confirm of publish {event.tag} on {name_of_channel(event.channel)}"
    if timer.when is None:
        return f"{name} is held until faults.release()"
    return f"{name} is delayed until {shown_time(timer.when)}"


class Block:
    """A reason to wait at the gate of a broker. Called under its lock."""

    def __init__(self, model: BrokerModel) -> None:
        self._model = model
        self._end = model.timers.new(lambda _: self.end())
        self.on = False

    @property
    def reason(self) -> str:
        """One that the broker itself does not have: it would open the gate."""
        return MEMORY if self._model.alarm is None else DISK

    def begin(self, duration: Duration | None) -> None:
        """Shut the gate for so long, by the broker's clock, also if it was to open before; None:
        until `end`. Raises ValueError for what is no duration.
        """
        milliseconds = None if duration is None else parse_duration(duration)
        self._end.clear()
        if milliseconds is not None:
            self._end.set(self._model.now() + milliseconds)
        self.on = True
        self._model.gate.shut(self.reason, lambda: "a fault of the test blocks publishers")

    def end(self) -> None:
        """Open the gate, if it was shut here."""
        self._end.clear()
        if self.on:
            self.on = False
            self._model.gate.open(self.reason)
