"""The health of a link: its state, counters, lag and last error.

Only the link's thread updates the record. Readers receive a copy.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Literal

State = Literal["starting", "running", "retrying", "stopped", "failed"]


def _now() -> datetime:
    return datetime.now(UTC)


@dataclass(slots=True)
class Health:
    """The state of one link, and its counters since the bridge was started.

    `Bridge.health` returns one snapshot per link.
    """

    name: str
    """The name of the link."""
    state: State = "starting"
    """`"starting"`, `"running"`, `"retrying"` (the source or target is unreachable or returned an
    error), `"stopped"`, or `"failed"` (the settings do not fit a broker, or an unexpected
    exception ended the link).
    """
    since: datetime = field(default_factory=_now)
    """The time at which the link entered its current state, in UTC."""
    forwarded: int = 0
    """The number of messages that were confirmed by the target and acked at the source."""
    lag: int | None = None
    """The number of messages at the source that have not been forwarded yet, as last measured.
    `None` before the first measurement.
    """
    last_error: str | None = None
    """The most recent error message. It is not cleared on recovery, so check `state` as well."""
    last_error_at: datetime | None = None
    """The time of the most recent error, in UTC."""
    errors: int = 0
    """The number of errors."""
    repeated: int = 0
    """The number of publishes that repeated an earlier, unconfirmed publish. The target may have
    received these messages twice.
    """
    filtered: int = 0
    """The number of messages that did not match `match_headers` and were deleted at the source."""
    looped: int = 0
    """The number of messages that had already passed through this link or an `opposite` link, and
    were deleted at the source.
    """
    dropped: int = 0
    """The number of messages that were deleted because `unroutable` or `unfit` is `"drop"`, or
    that had MQTT's QoS 0 and were not forwarded when the link stopped.
    """
    dead_lettered: int = 0
    """The number of messages that were rejected at the source because `unroutable` or `unfit` is
    `"dead-letter"`.
    """
    expired: int = 0
    """The number of messages whose TTL expired while the link held them. The source dead-letters
    them if it is configured to.
    """
    aside: int = 0
    """The number of messages that are currently set aside for retry because the target rejected
    them. They stay unacked at the source.
    """

    def _set_state(self, state: State) -> None:
        """Set the state, and update `since` if the state changed."""
        if state != self.state:
            self.state, self.since = state, _now()

    def _record_error(self, error: str) -> None:
        """Count an error and store its message and time."""
        self.errors += 1
        self.last_error = error
        self.last_error_at = _now()

    def _copy(self) -> Health:
        """Return a snapshot of this record."""
        return replace(self)

    def as_dict(self) -> dict[str, Any]:
        """Convert the record to a dictionary that can be serialized as JSON.

        Returns:
            The fields by name, with times as ISO 8601 strings.
        """
        values = asdict(self)
        for name in ("since", "last_error_at"):
            when: datetime | None = values[name]
            values[name] = when.isoformat(timespec="seconds") if when is not None else None
        return values

    def __str__(self) -> str:
        lag = "?" if self.lag is None else self.lag
        text = f"{self.name}: {self.state} since {self.since.astimezone():%H:%M:%S}, "
        text += f"{self.forwarded} forwarded, lag {lag}"
        if self.state in {"retrying", "failed"} and self.last_error is not None:
            text += f", last error: {self.last_error}"
        return text
