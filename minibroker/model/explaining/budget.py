"""Limits the work of one explanation, which holds the broker lock.

An explanation has a reason for every pair of a key and a binding, so a small request can ask for a
huge answer. Work is estimated before it is done, in units of about one character of a reason.
"""

from __future__ import annotations

from collections.abc import Collection

from ...wire.fields import Table
from ..exchanges import DelayedExchange, Exchange, HeadersExchange

MAX_WORK = 5_000_000
"""The limit for remote requests: about 25,000 bindings for a message with one short key."""
REASON_WORK = 150
"""The work for one reason, apart from the keys and headers that it quotes."""


class Budget:
    """The work that one explanation may still do. Its methods raise `ValueError` beyond that."""

    def __init__(self, limit: float, keys: list[str], headers: Table) -> None:
        self._left = limit
        self._key_work = sum(REASON_WORK + len(key) for key in keys)
        self._key_words = sum(key.count(".") + 2 for key in keys)
        self._header_work = len(repr(headers))
        self._spend(self._key_work)

    def spend_on_exchange(self, exchange: Exchange) -> None:
        """Account for the reasons and notes of an exchange."""
        self._spend(self._key_work + self._header_work)
        inner = exchange.inner if isinstance(exchange, DelayedExchange) else exchange
        quotes_headers = isinstance(inner, HeadersExchange) or "hash-header" in exchange.arguments
        fixed = self._key_work + quotes_headers * self._header_work
        for binding in exchange.bindings:
            key, arguments = binding.routing_key, binding.arguments
            quoted = REASON_WORK * len(arguments) + len(repr(arguments))
            self._spend(fixed + quoted + (len(key) + key.count(".")) * self._key_words // 2)

    def spend_on_suggestion(self, name: str, names: Collection[str]) -> None:
        """Account for the search for a similar name."""
        self._spend(sum(map(len, names)) + 10 * len(names) + 30 * len(name) ** 2)

    def _spend(self, work: int) -> None:
        self._left -= work
        if self._left < 0:
            raise ValueError(
                "the explanation would be too large: it grows with the number of bindings and "
                "queues, and with the size of the message's keys and headers"
            )
