"""The time in which a restarting broker refuses connections."""

from __future__ import annotations

from collections.abc import Collection

from ...common.real_time import monotonic
from ..patches.origins import Origin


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

    def end(self) -> None:
        """Accept all connections again."""
        self._end, self._own_ends = 0.0, {}

    def refuses(self, origin: Origin) -> bool:
        """Return whether an attempt to connect fails now."""
        if origin not in self._included and (origin.is_test or origin in self._spared):
            return False
        now, ends = monotonic(), self._own_ends
        if (end := ends.get(origin, self._end)) is None:
            end = ends[origin] = now + self._seconds
        if now < end:
            self.last_refusal = now
        return now < end

    def reasons(self) -> list[str]:
        """Describe the downtime while it lasts for clients other than disconnected consumers."""
        return ["the broker is restarting"] if monotonic() < self._end else []
