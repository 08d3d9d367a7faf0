"""The faults that last for a while: delayed confirms, blocked publishers and downtime."""

from __future__ import annotations

from collections.abc import Collection, Container

from ...clock import Duration, parse_duration
from ...common.real_time import monotonic
from ...history.trail import format_time
from ...model.broker_model import BrokerModel
from ...model.events import Confirmed
from ...model.flow_control import DISK, MEMORY
from ...model.naming import describe_channel
from ...model.timers import Timer
from ...model.vhost import VHost
from ..patches.origins import Origin, Party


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


class Downtime:
    """Refuses the application's connections for a while. Any thread may call `refuses`.

    A real restart takes longer than most reconnect delays. The downtime of a disconnected consumer
    therefore starts only at its first attempt to reconnect.
    """

    def __init__(self) -> None:
        self._seconds = self._end = 0.0
        self._own_ends: dict[Origin, float | None] = {}
        self._spared: Collection[Origin] = ()
        self._included: Collection[Origin] = ()
        self._party: Party | None = None
        self._earliest_start = 0.0
        self.last_refusal = 0.0
        """The `monotonic` time at which a connection was last refused."""

    def begin(
        self,
        seconds: float,
        closed: Collection[Origin],
        consumers: Collection[Origin],
        spared: Collection[Origin],
    ) -> None:
        """Start refusing connections, except for those of the test.

        Args:
            seconds: The length of the downtime, in real time.
            closed: The origins of the connections that the restart has closed.
            consumers: The items of `closed` that had a consumer.
            spared: The origins of the connections that have stayed open.
        """
        self._own_ends = dict.fromkeys(consumers) if seconds else {}
        self._included, self._spared = closed, spared
        self._seconds, self._end = seconds, monotonic() + seconds

    def begin_for(self, party: Party, seconds: float, earliest_start: float) -> None:
        """Start refusing the connections of one party only.

        Args:
            party: The party.
            seconds: The length of the downtime, from the party's first attempt to connect.
            earliest_start: The `monotonic` time from which it counts if that attempt is earlier.
        """
        self._party, self._seconds, self._earliest_start = party, seconds, earliest_start

    def end(self) -> None:
        """Accept all connections again."""
        self._end, self._own_ends, self._party = 0.0, {}, None

    def refuses(self, origin: Origin) -> bool:
        """Return whether an attempt to connect fails now."""
        now = monotonic()
        if is_refused := now < self._end_for(origin, now):
            self.last_refusal = now
        return is_refused

    def _end_for(self, origin: Origin, now: float) -> float:
        if self._party is not None:
            if origin.party != self._party:
                return 0.0
            self._end = self._end or max(now, self._earliest_start) + self._seconds
            return self._end
        if origin not in self._included and (origin.is_test or origin in self._spared):
            return 0.0
        if (end := self._own_ends.get(origin, self._end)) is None:
            end = self._own_ends[origin] = now + self._seconds
        return end

    def reasons(self) -> list[str]:
        """Describe the downtime while it lasts for clients other than disconnected consumers."""
        return ["the broker is restarting"] if monotonic() < self._end else []
