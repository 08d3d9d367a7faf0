"""MiniBroker servers to compare, with the RabbitMQ 3.10 profile and with a later one."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from minibroker import Broker
from minibroker.testing.differential.observer import Observer
from minibroker.testing.differential.raw_connection import Address, RawConnection

PREFIX = "test0001-"


@pytest.fixture
def serve() -> Iterator[Callable[[str], Address]]:
    """Yield a function that starts a broker with a given profile and returns its address."""
    with ExitStack() as stack:

        def start(profile: str) -> Address:
            broker = stack.enter_context(Broker(profile=profile))
            return Address.parse(stack.enter_context(broker.listen("127.0.0.1", 0)).url)

        yield start


@pytest.fixture
def address(serve: Callable[[str], Address]) -> Address:
    """Return the address of a broker with the RabbitMQ 3.10 profile."""
    return serve("rabbitmq-3.10")


@pytest.fixture
def observer(address: Address) -> Iterator[Observer]:
    observer = Observer(address, "test")
    yield observer
    observer.close()


@pytest.fixture
def link(address: Address) -> Iterator[RawConnection]:
    """Yield a raw connection to the broker at `address`."""
    link = RawConnection(address)
    yield link
    link.close()
