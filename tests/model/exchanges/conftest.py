"""Fixtures for exchanges without a broker. Other exchanges serve as their destinations."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from minibroker.model.broker_model import BrokerModel
from minibroker.model.exchanges import (
    Binding,
    Destination,
    Exchange,
    ExchangeDeclaration,
    create,
)
from minibroker.model.message import Message
from minibroker.model.profile import get_profile
from minibroker.model.vhost import VHost
from minibroker.wire.properties import Properties

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.wire.fields import Table


@pytest.fixture
def released() -> list[Message]:
    """What delayed exchanges let go, in order."""
    return []


@pytest.fixture
def vhost(released: list[Message]) -> VHost:
    """Where the exchanges are; the time stands at 1,000 until a test replaces `now`."""
    vhost = VHost("/", BrokerModel(lambda: 1_000, str, profile=get_profile("rabbitmq-4.2")))
    vhost.release_delayed = lambda _exchange, _held, message: released.append(message)
    return vhost


@pytest.fixture
def declare(vhost: VHost) -> Callable[..., Exchange]:
    """`declare(type, arguments=None, name="x")`: a new exchange."""

    def declare_one(
        type: str = "fanout",
        arguments: Table | None = None,
        name: str = "x",
    ) -> Exchange:
        return create(ExchangeDeclaration(name, type, arguments=arguments or {}), vhost)

    return declare_one


@pytest.fixture
def bind() -> Callable[..., bool]:
    """`bind(exchange, destination, routing_key="", arguments=None)`: whether it was new."""

    def bind_one(
        exchange: Exchange,
        destination: Destination,
        routing_key: str = "",
        arguments: Table | None = None,
    ) -> bool:
        new = exchange.bind(Binding(exchange, destination, routing_key, arguments or {}))
        exchange._check()
        return new

    return bind_one


@pytest.fixture
def matched() -> Callable[..., list[str]]:
    """`matched(exchange, *keys, headers=None)`: the names of the destinations, in order."""

    def match_one(exchange: Exchange, *keys: str, **properties: object) -> list[str]:
        carried = Properties().replace(**properties)
        message = Message("x", keys[0] if keys else "", carried, b"")
        return [destination.name for destination in exchange.match(message, keys or ("",))]

    return match_one
