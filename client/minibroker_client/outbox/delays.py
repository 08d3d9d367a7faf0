"""Determines whether an outbox message goes to RabbitMQ's delayed message exchange."""

from __future__ import annotations

from collections.abc import Iterable

from minibroker.wire.amqp.spec import ExchangeBind
from minibroker.wire.properties import DELAYED_EXCHANGE, X_DELAY

from ..lifecycle.delayed_exchanges import DelayedExchanges, UnknownType
from ..transport.publishes import has_plugin_delay
from .expiry import Clock
from .host import Host, Session
from .spool import StoredMessage


class Delays:
    """The exchange types that one transport connection has declared or checked."""

    def __init__(self, host: Host, session: Session, clock: Clock) -> None:
        self._host, self._session, self._clock = host, session, clock
        self._checked = DelayedExchanges()

    def is_delayed(self, message: StoredMessage) -> bool | UnknownType:
        """Return whether the plugin would hold a message. Call `check` first, if that is due."""
        if not self._has_delay(message):
            return False
        if message.exchange in self._session.topology.exchanges:
            return self._leads_to_delayed(message.exchange)
        return self._checked.result(message.exchange) or False

    def is_check_due(self, message: StoredMessage) -> bool:
        """Return whether the type of a message's exchange must be checked before it is sent."""
        return (
            self._has_delay(message)
            and message.exchange not in self._session.topology.exchanges
            and self._checked.is_check_due(message.exchange, self._clock.monotonic())
        )

    async def check(self, messages: Iterable[StoredMessage]) -> None:
        """Make the checks that are due for some messages. Raises if the connection fails."""
        for message in messages:
            if self.is_check_due(message):
                connection = self._host.transport(self._session)
                await self._checked.check(connection, message.exchange, self._clock.monotonic)

    def _has_delay(self, message: StoredMessage) -> bool:
        headers = message.properties.get("headers")
        if not headers or X_DELAY not in headers:
            return False
        return has_plugin_delay(self._host.capabilities, message.exchange, headers)

    def _leads_to_delayed(self, name: str) -> bool:
        """Return whether a declared exchange is delayed, or has declared bindings to such a one."""
        topology, reached = self._session.topology, [name]
        delayed = {
            it.exchange for it in [*topology.exchanges.values()] if it.type == DELAYED_EXCHANGE
        }
        if not delayed or name in delayed:
            return bool(delayed)
        bindings = [each for each in topology.bindings if isinstance(each, ExchangeBind)]
        for source in reached:  # the list grows
            reached += {it.destination for it in bindings if it.source == source} - {*reached}
        return not delayed.isdisjoint(reached)
