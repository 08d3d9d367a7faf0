"""Publishes several messages in order on one channel, and records the outcome of each."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, Literal

from ..exceptions import PublisherBlocked, PublisherRefused
from ..message import returned_error
from ..transport.publishes import MandatoryPublish, nack_error
from ..transport.steps import ChannelIO, MaybeAwaitable
from .shells.base import AsyncShell

type Headers = Mapping[str, Any] | None


@dataclass(slots=True, eq=False)
class TrackedMessage:
    """An encoded message, and its outcome over all attempts to publish it."""

    body: bytes
    properties: dict[str, Any]
    state: Literal["unsent", "unknown", "rejected", "confirmed"] = field(
        default="unsent", init=False
    )


@dataclass(slots=True, eq=False)
class _Attempt:
    message: TrackedMessage
    was_unknown: bool
    """Whether an earlier attempt may have delivered the message."""
    expected: MandatoryPublish | None
    number: MaybeAwaitable[int] | None = None


class BatchPublisher:
    """A publisher to one destination, on a transport channel in confirm mode.

    No other task may use the channel meanwhile.
    """

    def __init__(
        self,
        shell: AsyncShell[Any],
        raw: ChannelIO,
        exchange: str,
        routing_key: str,
        mandatory: bool,
    ) -> None:
        self._exchange, self._routing_key = exchange, routing_key
        self._shell, self._raw, self._mandatory = shell, raw, mandatory
        self._publishes = raw.publish_tracker

    async def publish(self, messages: Sequence[TrackedMessage], headers: Headers) -> None:
        """Publish messages and wait for their confirms, even while publishers are blocked.

        `headers` are added to each message's own. Raises the first error, after recording all the
        outcomes that the broker still reports.
        """
        while messages:
            await self._shell.ready(None, True)
            try:
                await self._publish_until_blocked(messages, headers)
                return
            except PublisherRefused:
                raise
            except PublisherBlocked:
                messages = [each for each in messages if each.state != "confirmed"]
                await self._shell.wait_for_disk(inf)

    async def _publish_until_blocked(
        self, messages: Sequence[TrackedMessage], headers: Headers
    ) -> None:
        attempts: list[_Attempt] = []
        try:
            try:
                for message in messages:
                    self._start(message, headers, attempts)
                for attempt in attempts:
                    if isinstance(attempt.number, asyncio.Future):
                        attempt.number = await attempt.number
            except PublisherBlocked:
                await self._collect_confirms(attempts)
                raise
            except Exception:
                with suppress(Exception):  # a channel that the error has closed adds no information
                    await self._collect_confirms(attempts)
                raise
            await self._collect_confirms(attempts)
        finally:
            for attempt in attempts:
                if isinstance(attempt.number, asyncio.Future):
                    attempt.number.cancel()
                if attempt.expected is not None:
                    self._publishes.finish(attempt.expected, confirmed=False)

    def _start(self, message: TrackedMessage, headers: Headers, attempts: list[_Attempt]) -> None:
        raw, properties = self._raw, message.properties
        if headers:
            properties = properties | {"headers": {**(properties["headers"] or {}), **headers}}
        content = self._exchange, self._routing_key, message.body, raw.properties(properties)
        expected = self._publishes.expect_return(*content) if self._mandatory else None
        before, message.state = message.state, "unknown"
        attempts.append(attempt := _Attempt(message, before == "unknown", expected))
        try:
            attempt.number = raw.publish(*content, self._mandatory, 0)
        except PublisherBlocked:
            message.state = before
            raise

    async def _collect_confirms(self, attempts: list[_Attempt]) -> None:
        first_error: Exception | None = None
        for attempt in attempts:
            if not isinstance(attempt.number, int):
                break
            acked = await self._shell.confirmed(self._raw, attempt.number)
            error = self._record(attempt, attempt.number, acked)
            first_error = first_error or error
        if first_error is not None:
            raise first_error

    def _record(self, attempt: _Attempt, number: int, acked: bool) -> Exception | None:
        expected, attempt.expected = attempt.expected, None
        returned = None if expected is None else self._publishes.finish(expected)
        if acked and returned is None:
            attempt.message.state = "confirmed"
            return None
        if not attempt.was_unknown:
            attempt.message.state = "rejected"
        if returned is not None:
            return returned_error(returned)
        reason = self._publishes.reason_for(number)
        return nack_error(self._exchange, self._routing_key, number, reason)
