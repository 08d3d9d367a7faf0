"""Selects messages by the time at which they were published."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from ..history import MessageHistory, Trail
from ..model.contents import PeekedMessage
from ..model.vhost import VHost
from .from_json import is_number


@dataclass(slots=True)
class TimeRange:
    """A range in milliseconds since the epoch, which includes both ends."""

    start: float
    end: float

    @classmethod
    def from_fields(cls, fields: Mapping[str, Any]) -> TimeRange | None:
        """Read `from` and `until`, or return `None` if neither is set. Raises `ValueError`."""
        start, end = _time(fields, "from", -math.inf), _time(fields, "until", math.inf)
        if start > end:
            raise ValueError("the time range ends before it starts")
        return None if (start, end) == (-math.inf, math.inf) else cls(start, end)

    def __contains__(self, time: int) -> bool:
        return self.start <= time <= self.end


def _time(fields: Mapping[str, Any], name: str, default: float) -> float:
    value = fields.get(name)
    if value is None or value == "":
        return default
    if is_number(str(value).removeprefix("-")):
        return int(value)
    with suppress(TypeError, ValueError):
        return _milliseconds(datetime.fromisoformat(value))
    raise ValueError(
        f"{name}: expected an ISO 8601 time or milliseconds since 1970, not {value!r:.100}"
    )


def _milliseconds(time: datetime) -> int:
    return round(time.replace(tzinfo=time.tzinfo or UTC).timestamp() * 1000)


def publish_time(trail: Trail) -> int:
    """Return the time of the publish or, if that is not stored, of the first known event."""
    sent = trail.published or trail.death
    return trail.steps[0].time if sent is None else sent.time


class QueuedTimes:
    """Finds the publish times of waiting messages, which classic and quorum queues do not store."""

    def __init__(self, vhost: VHost, queue: str | None, history: MessageHistory | None) -> None:
        self._vhost = vhost
        self._recorded: dict[int, int] = {}
        """The times in the history, by message number."""
        if history is None:
            return
        history.catch_up()
        with vhost.lock:
            trails = list(history.trails.values())
        times: dict[Trail | None, int] = {}
        for trail in trails:
            if trail.vhost == vhost.name and trail.steps:
                time = times[trail] = times.get(trail.parent, publish_time(trail))
                self._recorded |= {seq: time for at, seq in trail.entries if at.name == queue}

    def of(self, message: PeekedMessage) -> int | None:
        """Return the time from the history, the stream or the `timestamp` property, if any."""
        if message.number in self._recorded:
            return self._recorded[message.number]
        if message.age is not None:
            return self._vhost.now() - message.age
        stamp = message.properties.timestamp
        return _milliseconds(stamp) if isinstance(stamp, datetime) else None
