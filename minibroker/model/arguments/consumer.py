"""Parsing of `basic.consume` arguments into consumer settings."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import cast

from ...errors import InternalError, PreconditionFailed
from ...wire.fields import FieldValue, Table, type_name
from ...wire.properties import STREAM_OFFSET
from ..profile import Profile, with_profile_hint
from .checks import begins_with_number, check_bool, check_integer, check_not_negative, parse_age
from .formatting import erlang_term, invalid_argument, resource_label
from .settings import QueueKind
from .table import consumer_arguments

type StreamOffset = str | int | datetime | timedelta


@dataclass(slots=True)
class ConsumerSettings:
    """The parsed arguments of a consumer. Never modified, so consumers may share an instance."""

    priority: int = 0
    """Consumer priority. Higher priorities are served first."""
    timeout: int | None = None
    """How long a delivery may stay unacked, in milliseconds. None uses the queue's timeout."""
    stream_offset: StreamOffset | None = None
    """Where to start reading a stream: "first", "last", "next", an offset, a timestamp or an age (a
    timedelta). None means "next".
    """
    stream_filter: frozenset[str] | None = None
    """The `x-stream-filter-value` values that a stream consumer receives. None
    disables filtering.
    """
    match_unfiltered: bool = False
    """Whether a filtering consumer also receives messages that have no filter value."""

    def matches_filter(self, headers: Table) -> bool:
        """Return whether a message with these headers passes the consumer's stream filter."""
        value = headers.get("x-stream-filter-value")
        if isinstance(value, str):
            return self.stream_filter is None or value in self.stream_filter
        return self.match_unfiltered


_NO_ARGUMENTS = ConsumerSettings()
_CHECKS = {
    "x-priority": check_integer,
    "x-consumer-timeout": check_not_negative,
    "x-cancel-on-ha-failover": check_bool,
}


def parse_consumer(
    arguments: Table | None, queue: str, vhost: str, kind: QueueKind, profile: Profile
) -> ConsumerSettings:
    """Validate the arguments of a consumer of `queue` and return its settings.

    Raises:
        PreconditionFailed: A value is invalid, or the queue type does not support an argument.
        InternalError: The stream offset is one that RabbitMQ also fails on with 541.
    """
    if not arguments:
        return _NO_ARGUMENTS
    queue_label = resource_label("queue", queue, vhost)
    supported = consumer_arguments(kind, profile)
    given = {key: value for key, value in arguments.items() if key in supported}
    for key, check in _CHECKS.items():
        if key in given and (reason := check(given[key])):
            raise invalid_argument(key, queue_label, reason)
    settings = ConsumerSettings(
        priority=cast("int", given.get("x-priority", 0)),
        timeout=cast("int | None", given.get("x-consumer-timeout")),
    )
    if STREAM_OFFSET in given:
        settings.stream_offset = _stream_offset(given[STREAM_OFFSET], queue_label)
    if "x-stream-filter" in given:
        stream_filter = given["x-stream-filter"]
        values = stream_filter if isinstance(stream_filter, list) else [stream_filter]
        settings.stream_filter = frozenset(each for each in values if isinstance(each, str)) or None
        settings.match_unfiltered = given.get("x-stream-match-unfiltered") is True
    unsupported = _type_specific_arguments(profile) - supported
    rejected = next((key for key in arguments if key in unsupported), "")
    if rejected:
        raise with_profile_hint(
            PreconditionFailed(
                f"invalid arg '{rejected}' for {queue_label} of queue type rabbit_{kind}_queue"
            ),
            lambda other: rejected not in _type_specific_arguments(other),
        )
    return settings


def _type_specific_arguments(profile: Profile) -> frozenset[str]:
    """Return the consumer arguments that are rejected by queue types that do not support them."""
    known = consumer_arguments(None, profile)
    if profile.stream_filters_refused:
        return known
    return known - {"x-stream-filter", "x-stream-match-unfiltered"}


def _stream_offset(value: FieldValue, queue_label: str) -> StreamOffset:
    if isinstance(value, datetime) or (isinstance(value, int) and not isinstance(value, bool)):
        return value
    if isinstance(value, str) and value in {"first", "last", "next"}:
        return value
    if not isinstance(value, str) or not begins_with_number(value):
        # RabbitMQ converts the value without validating it, which closes the connection (observed).
        raise InternalError(
            f"x-stream-offset of {queue_label} is not a valid offset: {erlang_term(value)}"
        )
    age = parse_age(value)
    if age is not None:
        return timedelta(milliseconds=age)
    reason = f"{{invalid_stream_offset_arg,{{{type_name(value)},{erlang_term(value)}}}}}"
    raise invalid_argument(STREAM_OFFSET, queue_label, reason)
