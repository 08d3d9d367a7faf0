"""Finds out whether a returned message with an `x-delay` was really unroutable.

RabbitMQ's delayed message exchange returns each mandatory message that it delays, and still
delivers it. The outbox and a bridge must retry an unroutable message, but not such a one. AMQP has
no query for an exchange's type, but the error for a conflicting declaration names it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from minibroker.wire.amqp.spec import ExchangeDeclare

from ..exceptions import AccessRefused, NotFound, PreconditionFailed
from ..transport.base import Listener
from ..transport.steps import ChannelSource, resolve
from .reply_texts import names_delayed_exchange

RETRY_INTERVAL = 10.0
"""Seconds after which a check that has failed is repeated."""


@dataclass(slots=True)
class UnknownType:
    """The result of a check that has failed."""

    reason: str
    """The error message for a message that must be held."""
    retry_at: float
    is_missing: bool = False
    """Whether the exchange does not exist, so that it cannot hold a message either."""


class DelayedExchanges:
    """The results of checking exchanges on one connection."""

    def __init__(self) -> None:
        self._results: dict[str, bool | UnknownType] = {}

    def result(self, exchange: str) -> bool | UnknownType | None:
        """Return whether an exchange delays messages, or `None` if it was never checked."""
        return False if exchange.startswith("amq.") else self._results.get(exchange)

    def is_check_due(self, exchange: str, now: float) -> bool:
        """Return whether to call `check` before a message with a delay is published."""
        result = self.result(exchange)
        return result is None or (isinstance(result, UnknownType) and now >= result.retry_at)

    async def check(
        self, connection: ChannelSource, exchange: str, now: Callable[[], float]
    ) -> None:
        """Ask the broker for an exchange's type. Raises only if the connection fails."""
        channel = await resolve(connection.channel(Listener()))
        try:
            await resolve(channel.call(ExchangeDeclare(exchange, passive=True)))  # never create it
            await resolve(channel.call(ExchangeDeclare(exchange, "topic", durable=True)))
        except PreconditionFailed as error:
            self._results[exchange] = names_delayed_exchange(error)
        except NotFound as error:
            self._results[exchange] = UnknownType(
                str(error), now() + RETRY_INTERVAL, is_missing=True
            )
        except AccessRefused:
            reason = (
                "the message has an x-delay, and is not sent again because a delayed exchange may "
                f"have it already; grant the configure permission on exchange {exchange!r}, so "
                "that its type can be checked"
            )
            self._results[exchange] = UnknownType(reason, now() + RETRY_INTERVAL)
        else:
            self._results[exchange] = False
            await resolve(channel.close())
