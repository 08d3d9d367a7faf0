"""Publishes several messages in order on one channel, and records the outcome of each."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

from minibroker.common.signals import reraise_interrupt, suppress_errors

from ...exceptions import PublisherBlocked, PublisherRefused
from ...message import returned_error
from ...transport.publishes import MandatoryPublish, nack_error
from ...transport.steps import ChannelIO

type Headers = Mapping[str, Any] | None
type Route = tuple[str, str, bool]
"""The exchange, the routing key and the `mandatory` flag of a batch."""


class PublishWaits(Protocol):
    """The waits of a publish. See `AsyncShell`. Those of a blocking connection never suspend."""

    async def ready(self, confirming: bool, /) -> None:
        """Wait until a message can be published."""

    async def wait_for_disk(self) -> None:
        """Wait after a publish has raised `PublisherBlocked`."""

    async def confirmed(self, channel: Any, number: int) -> bool:
        """Wait for the confirm of a publish, and return `True` for an ack."""
        ...


@dataclass(slots=True, eq=False)
class TrackedMessage:
    """An encoded message, and its outcome over all attempts to publish it."""

    body: bytes
    properties: dict[str, Any]
    state: Literal["unsent", "unknown", "rejected", "confirmed"] = field(
        default="unsent", init=False
    )


async def publish_batch(
    waits: PublishWaits,
    raw: ChannelIO,
    route: Route,
    messages: Sequence[TrackedMessage],
    headers: Headers,
) -> None:
    """Publish the unconfirmed messages and wait for their confirms, even while blocked.

    No other task may use the channel meanwhile. `headers` are added to each message's own. Raises
    the first error, after recording all the outcomes that the broker still reports.
    """
    while True:
        await waits.ready(True)
        attempts: list[_Attempt] = []
        try:
            try:
                _start(raw, route, messages, headers, attempts)
                for attempt in attempts:
                    if not isinstance(attempt.number, int):
                        attempt.number = await attempt.number
            except PublisherBlocked:
                await _collect_confirms(waits, raw, route, attempts)
                raise
            except Exception:
                reraise_interrupt()
                with suppress_errors(Exception):  # a channel that it has closed adds no information
                    await _collect_confirms(waits, raw, route, attempts)
                raise
            return await _collect_confirms(waits, raw, route, attempts)
        except BaseException as error:
            _abandon(raw, attempts)
            if isinstance(error, PublisherRefused) or not isinstance(error, PublisherBlocked):
                raise
        await waits.wait_for_disk()


@dataclass(slots=True, eq=False)
class _Attempt:
    message: TrackedMessage
    was_unknown: bool
    """Whether an earlier attempt may have delivered the message."""
    expected: MandatoryPublish | None
    number: Any = None
    """The sequence number, or on a backend its future."""


def _start(
    raw: ChannelIO,
    route: Route,
    messages: Sequence[TrackedMessage],
    headers: Headers,
    attempts: list[_Attempt],
) -> None:
    exchange, routing_key, mandatory = route
    for message in messages:
        if (before := message.state) == "confirmed":
            continue
        body, values = message.body, message.properties
        if headers:
            values = values | {"headers": {**(values["headers"] or {}), **headers}}
        properties, expected = raw.properties(values), None
        if mandatory:
            expected = raw.publish_tracker.expect_return(exchange, routing_key, body, properties)
        message.state = "unknown"
        attempts.append(attempt := _Attempt(message, before == "unknown", expected))
        try:
            attempt.number = raw.publish(exchange, routing_key, body, properties, mandatory, 0)
        except PublisherBlocked:
            message.state = before
            raise


async def _collect_confirms(
    waits: PublishWaits, raw: ChannelIO, route: Route, attempts: list[_Attempt]
) -> None:
    tracker, errors = raw.publish_tracker, []
    for attempt in attempts:
        if not isinstance(number := attempt.number, int):
            break
        acked = await waits.confirmed(raw, number)
        expected, attempt.expected = attempt.expected, None
        returned = None if expected is None else tracker.finish(expected)
        if acked and returned is None:
            attempt.message.state = "confirmed"
            continue
        if not attempt.was_unknown:
            attempt.message.state = "rejected"
        errors.append((number, returned))
    if errors:
        number, returned = errors[0]
        if returned is not None:
            raise returned_error(returned)
        raise nack_error(route[0], route[1], number, tracker.reason_for(number))


def _abandon(raw: ChannelIO, attempts: list[_Attempt]) -> None:
    """Stop tracking the attempts that have no outcome."""
    for attempt in attempts:
        if attempt.expected is not None:
            raw.publish_tracker.finish(attempt.expected, confirmed=False)
        if not isinstance(attempt.number, int) and attempt.number is not None:
            attempt.number.cancel()
