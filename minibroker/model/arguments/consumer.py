"""Parsing of `basic.consume` arguments into consumer settings."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TypeAlias, cast

from ...errors import InternalError, PreconditionFailed
from ...wire.fields import FieldValue, Table, type_name
from ...wire.properties import STREAM_OFFSET
from ..profile import Profile, noted
from .checks import begins_with_number, check_bool, check_integer, check_not_negative, parse_age
from .settings import QueueKind
from .table import consumer_arguments
from .texts import erlang_term, invalid_argument, resource

StreamOffset: TypeAlias = str | int | datetime | timedelta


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

    def wants(self, headers: Table) -> bool:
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
    where = resource("queue", queue, vhost)
    taken = consumer_arguments(kind, profile)
    given = {key: value for key, value in arguments.items() if key in taken}
    for key, check in _CHECKS.items():
        if key in given and (reason := check(given[key])):
            raise invalid_argument(key, where, reason)
    settings = ConsumerSettings(
        priority=cast("int", given.get("x-priority", 0)),
        timeout=cast("int | None", given.get("x-consumer-timeout")),
    )
    if STREAM_OFFSET in given:
        settings.stream_offset = _stream_offset(given[STREAM_OFFSET], where)
    if "x-stream-filter" in given:
        wanted = given["x-stream-filter"]
        values = wanted if isinstance(wanted, list) else [wanted]
        settings.stream_filter = frozenset(each for each in values if isinstance(each, str)) or None
        settings.match_unfiltered = given.get("x-stream-match-unfiltered") is True
    others = _of_some_kinds(profile) - taken
    refused = next((key for key in arguments if key in others), "")
    if refused:
        raise noted(
            PreconditionFailed(
                f"invalid arg '{refused}' for {where} of queue type rabbit_{kind}_queue"
            ),
            lambda other: refused not in _of_some_kinds(other),
        )
    return settings


def _of_some_kinds(profile: Profile) -> frozenset[str]:
    """Return the consumer arguments that are rejected by queue types that do not support them."""
    known = consumer_arguments(None, profile)
    if profile.stream_filters_refused:
        return known
    return known - {"x-stream-filter", "x-stream-match-unfiltered"}


def _stream_offset(value: FieldValue, where: str) -> StreamOffset:
    if isinstance(value, datetime) or (isinstance(value, int) and not isinstance(value, bool)):
        return value
    if isinstance(value, str) and value in {"first", "last", "next"}:
        return value
    if not isinstance(value, str) or not begins_with_number(value):
        # RabbitMQ converts the value without validating it, which closes the connection (observed).
        raise InternalError(
            f"x-stream-offset of {where} is not a valid offset: {erlang_term(value)}"
        )
    age = parse_age(value)
    if age is not None:
        return timedelta(milliseconds=age)
    reason = f"{{invalid_stream_offset_arg,{{{type_name(value)},{erlang_term(value)}}}}}"
    raise invalid_argument(STREAM_OFFSET, where, reason)
