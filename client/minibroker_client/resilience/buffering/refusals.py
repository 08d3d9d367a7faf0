"""Tracking of outbox messages that the broker rejects or cannot route, and their retry schedule."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Any

from .spool import KeptMessage

logger = logging.getLogger(__name__)
AGAIN = 10.0
"""Seconds after which they are tried again, for somebody else may have declared their queue."""
MOST_LOGGED = 1000
"""Different reasons that are remembered as logged."""


@dataclass(slots=True, eq=False)
class RefusedMessage:
    """An outbox message that the broker did not accept, as listed in `Connection.buffer.refused`.

    Treat it as read-only.
    """

    key: int
    """The message's key in the outbox."""
    exchange: str
    routing_key: str
    properties: dict[str, Any]
    """The message properties by their AMQP names, including `message_id`."""
    body: bytes
    reason: str
    """The reason why the broker did not accept the message."""
    closes: bool
    """Whether publishing the message makes the broker close the channel."""
    optional: bool
    """Whether a full outbox may drop it: true if non-mandatory and unroutable or nacked, except on
    the default exchange.
    """
    changes: int
    """The connection's `Topology.changes` at the last attempt."""


class Refusals:
    """The refused messages, in the order in which they were found. One thread at a time."""

    def __init__(self) -> None:
        self.by_key: dict[int, RefusedMessage] = {}
        self._logged: set[tuple[str, str, str]] = set()
        self._changes = 0
        self._next = 0.0

    def __len__(self) -> int:
        return len(self.by_key)

    def __contains__(self, key: int) -> bool:
        return key in self.by_key

    def add(  # noqa: PLR0913 -- the fields of the record
        self, key: int, kept: KeptMessage, reason: str, changes: int, now: float, *,
        closes: bool = False, quiet: bool = False,
    ) -> None:  # fmt: skip
        """The broker does not take it. Logged once for each place and reason, unless `quiet`."""
        if not self.by_key:
            self._next = now + AGAIN
        self.by_key[key] = RefusedMessage(
            key, kept.exchange, kept.routing_key, kept.values, kept.body, reason, closes,
            bool(kept.exchange) and not kept.mandatory and not closes, changes,
        )  # fmt: skip
        self._changes = min(self._changes, changes)
        kind = kept.exchange, kept.routing_key, reason
        if kind not in self._logged and not quiet:
            if len(self._logged) >= MOST_LOGGED:
                self._logged.clear()
            self._logged.add(kind)
            logger.warning(
                "a message to exchange %r with routing key %r was not accepted and stays "
                "in the outbox: %s", *kind,
            )  # fmt: skip

    def forget(self, key: int) -> None:
        """It is not in the outbox any more."""
        self.by_key.pop(key, None)

    def in_publish_order(self) -> list[RefusedMessage]:
        """Return the messages in the order of publishing. Confirms may arrive in any order."""
        return [self.by_key[key] for key in sorted(self.by_key)]

    def due(self, changes: int, now: float) -> list[RefusedMessage]:
        """Those to be tried again: after something was declared here, and now and then."""
        if not self.by_key or (changes == self._changes and now < self._next):
            return []
        in_time = now >= self._next
        self._changes = changes
        if in_time:
            self._next = now + AGAIN
        found = [each for each in self.in_publish_order() if in_time or each.changes < changes]
        for each in found:
            each.changes = changes
        return found

    def oldest_optional(self) -> RefusedMessage | None:
        """The one to give up first when there is no room."""
        return next((each for each in self.by_key.values() if each.optional), None)
