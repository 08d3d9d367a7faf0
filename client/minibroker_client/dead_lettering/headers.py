"""The headers that describe one delivery, and that a copy of a message must not have."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from minibroker.jobs.conditions import Condition
from minibroker.jobs.headers import (
    ATTEMPTS,
    DELIVERY_COUNT,
    EARLIER_DELIVERIES,
    EXCEPTION_MESSAGE,
    EXCEPTION_TRACEBACK,
    EXCEPTION_TYPE,
    ORIGINAL_EXCHANGE,
    ORIGINAL_KEY,
    ORIGINAL_QUEUE,
    RETRY_COUNT,
)
from minibroker.wire.properties import CONDITION

from ..settings.message_groups import DEDUPLICATION_HEADER

SINGLE_USE_HEADERS = frozenset({
    "CC", "BCC",  # they would route the copy to more queues
    DEDUPLICATION_HEADER,  # SQS would drop the copy
    DELIVERY_COUNT, EARLIER_DELIVERIES, "x-acquired-count",
})  # fmt: skip
DROPPED_HEADERS = SINGLE_USE_HEADERS | frozenset({
    RETRY_COUNT, ATTEMPTS, EXCEPTION_TYPE, EXCEPTION_MESSAGE, EXCEPTION_TRACEBACK, "x-death",
    *(f"x-{which}-death-{field}"
      for which in ("first", "last") for field in ("exchange", "queue", "reason")),
})  # fmt: skip


def application_headers(headers: Mapping[str, Any] | None) -> dict[str, Any]:
    """Copy headers, without those that describe a delivery.

    With a forwarded `x-death`, a broker would take a delayed message for a dead-letter cycle.
    """
    return headers_without(
        headers or {}, DROPPED_HEADERS | {ORIGINAL_QUEUE, ORIGINAL_EXCHANGE, ORIGINAL_KEY}
    )


def headers_without(headers: Mapping[str, Any], names: frozenset[str]) -> dict[str, Any]:
    """Copy headers without the given ones, and without a condition, which could drop the copy."""
    kept = without(headers, names)
    if CONDITION in kept and Condition.parse(kept[CONDITION]):
        del kept[CONDITION]
    return kept


def without(values: Mapping[str, Any], names: frozenset[str]) -> dict[str, Any]:
    """Copy a mapping without the given keys."""
    return {name: value for name, value in values.items() if name not in names}
