"""The due times of a schedule. All times are in milliseconds since the epoch."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from minibroker.common.unix_time import EPOCH

MACROS = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}  # fmt: skip
"""The abbreviations of crontab(5), which cronsim does not have."""
MILLISECOND = timedelta(milliseconds=1)


class Timetable:
    """The times of a cron expression, or the multiples of an interval in milliseconds.

    Raises `ValueError` if the expression or the time zone is invalid.
    """

    def __init__(self, rule: str | int, timezone: str | tzinfo | None) -> None:
        self.zone = _zone(timezone)
        if isinstance(rule, str):
            rule = " ".join(rule.split())
            self.text, rule = rule, MACROS.get(rule.lower(), rule)
        else:
            self.text = f"every {rule / 1000:.15g} s"
        self._rule = rule
        self.after(0, 0)

    def after(self, now: int, previous: int) -> int:
        """Return the first due time after `now`. If the clock was set back, skip `previous`."""
        if isinstance(self._rule, int):
            due = (now // self._rule + 1) * self._rule
            return due + self._rule if due == previous else due
        try:
            times = map(from_datetime, CronSim(self._rule, to_datetime(now, self.zone)))
            # In the hour that repeats when daylight saving time ends, the first can be in the past.
            return next(each for each in times if each > now and each != previous)
        except (CronSimError, StopIteration) as error:
            raise ValueError(
                'schedule must be a cron expression such as "0 3 * * *", a number of seconds or a '
                f"timedelta, got {self.text!r}: {str(error) or 'it is never due'}"
            ) from None


def to_datetime(time: int, zone: tzinfo = UTC) -> datetime:
    """Convert a time to a `datetime`."""
    return (EPOCH + time * MILLISECOND).astimezone(zone)


def from_datetime(moment: datetime) -> int:
    """Convert a `datetime` that has a time zone."""
    return (moment - EPOCH) // MILLISECOND


def _zone(timezone: str | tzinfo | None) -> tzinfo:
    if timezone is None or isinstance(timezone, tzinfo):
        return timezone or UTC
    try:
        return ZoneInfo(timezone)
    except KeyError, OSError, TypeError, ValueError:
        raise ValueError(
            f'timezone must be a tzinfo or a name such as "Europe/Berlin", got {timezone!r}. If '
            "this system has no time zone database, run `pip install tzdata`"
        ) from None
