"""Renamed driver members work under both names, for callers and for third-party drivers."""

from __future__ import annotations

from typing import Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client import remote
from minibroker_client.backends.core import fields
from minibroker_client.backends.mongodb import MongoDriver
from minibroker_client.backends.nats import NatsDriver
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.backends.servicebus import ServiceBusDriver
from minibroker_client.backends.sqs import SQSDriver
from minibroker_client.remote import QueueInfo, RemoteTransport
from minibroker_client.transport.base import Address, Listener
from minibroker_client.transport.renamed import Proxy

from .fake import FakeBackend, FakeDriver


class OldDriver(Proxy):
    """A driver that has only the former names."""

    def __init__(self, inner: FakeDriver) -> None:
        super().__init__(inner)
        self.facts = inner.topology

    def know(self, queue: QueueInfo) -> None:
        self._inner.register_queue(queue)

    def __getattr__(self, name: str) -> Any:
        if name in {"register_queue", "topology"}:
            raise AttributeError(name)
        return super().__getattr__(name)


@pytest.mark.parametrize("behind_a_proxy", [False, True])
def test_a_driver_may_define_only_the_old_names(behind_a_proxy: bool) -> None:
    inner = FakeDriver(FakeBackend())
    driver: Any = Proxy(OldDriver(inner)) if behind_a_proxy else OldDriver(inner)
    connection = RemoteTransport(lambda _: driver, inner.features).connect(Address("fake"))
    channel = connection.channel(Listener())
    channel.call(QueueDeclare("jobs"))
    assert inner.pop_calls("register_queue") == [("register_queue", "jobs")]
    assert len(inner.load()) == 1
    channel.call(QueueDelete("jobs"))
    assert inner.load() == {}
    connection.close()


@pytest.mark.parametrize(
    "kind", [MongoDriver, NatsDriver, RedisDriver, ServiceBusDriver, SQSDriver]
)
def test_a_built_in_driver_has_the_old_names(kind: Any) -> None:
    driver = kind.__new__(kind)  # not connected
    driver.topology = object()
    assert driver.facts is driver.topology
    assert driver.know == driver.register_queue


def test_renamed_classes_and_functions_have_aliases() -> None:
    assert remote.Facts is remote.TopologyStore
    assert fields.message_of is fields.message_from_fields
    assert fields.texts_of is fields.message_to_fields
