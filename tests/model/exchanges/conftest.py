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

from ...support.invariants import check_invariants

if TYPE_CHECKING:
    from collections.abc import Callable

    from minibroker.wire.fields import Table


@pytest.fixture
def released() -> list[Message]:
    """Return the list that collects the messages released by delayed exchanges."""
    return []


@pytest.fixture
def vhost(released: list[Message]) -> VHost:
    """Return a virtual host whose time is 1,000 until the test replaces `now`."""
    vhost = VHost("/", BrokerModel(lambda: 1_000, str, profile=get_profile("rabbitmq-4.2")))
    vhost.release_delayed = lambda _exchange, _held, message: released.append(message)
    return vhost


@pytest.fixture
def declare(vhost: VHost) -> Callable[..., Exchange]:
    """Return a factory for exchanges."""

    def declare_one(
        type: str = "fanout",
        arguments: Table | None = None,
        name: str = "x",
    ) -> Exchange:
        return create(ExchangeDeclaration(name, type, arguments=arguments or {}), vhost)

    return declare_one


@pytest.fixture
def bind() -> Callable[..., bool]:
    """Return a function that adds a binding and reports whether it is new."""

    def bind_one(
        exchange: Exchange,
        destination: Destination,
        routing_key: str = "",
        arguments: Table | None = None,
    ) -> bool:
        new = exchange.bind(Binding(exchange, destination, routing_key, arguments or {}))
        check_invariants(exchange)
        return new

    return bind_one


@pytest.fixture
def matched() -> Callable[..., list[str]]:
    """Return a function that lists the names of the destinations matching a message."""

    def match_one(exchange: Exchange, *keys: str, **properties: object) -> list[str]:
        carried = Properties().replace(**properties)
        message = Message("x", keys[0] if keys else "", carried, b"")
        return [destination.name for destination in exchange.match(message, keys or ("",))]

    return match_one
