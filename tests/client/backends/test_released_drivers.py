"""Third-party drivers of earlier releases keep their abilities, and callers the former names."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from typing import Any

import pytest

from minibroker.wire.amqp.spec import QueueDeclare, QueueDelete
from minibroker_client import remote
from minibroker_client.backends.core import fields
from minibroker_client.backends.core.driver import (
    HidesQueues,
    Interruptible,
    SupportsForget,
    SupportsRegistry,
)
from minibroker_client.backends.core.missing_queues import MissingQueues, SupportsProvisioning
from minibroker_client.backends.core.priority_levels import LeasesByLevels
from minibroker_client.backends.core.topology import LocalRegistry
from minibroker_client.backends.kombu.peers import KombuPeers, SupportsPeers
from minibroker_client.backends.mongodb import MongoDriver
from minibroker_client.backends.nats import NatsDriver
from minibroker_client.backends.redis import RedisDriver
from minibroker_client.backends.released import adapt
from minibroker_client.backends.servicebus import ServiceBusDriver
from minibroker_client.backends.sqs import SQSDriver
from minibroker_client.remote import RemoteTransport
from minibroker_client.transport.base import Address, Listener
from minibroker_client.transport.renamed import DRIVER_NAMES, Proxy, with_old_names

from .fake import FEATURES, FakeBackend, FakeClient, FakeDriver


@with_old_names(DRIVER_NAMES)
class BuiltIn(FakeDriver):
    """A driver that has the former names as aliases, and the abilities of the SQS driver."""

    def __init__(self):
        super().__init__(FakeBackend())
        self.registry, self.peers = LocalRegistry(), KombuPeers()
        self.missing_queues = MissingQueues(0)

    def find_queue(self, _queue):
        return True

    def may_hide_queues(self):
        return False


class OverridesKnow(BuiltIn):
    def know(self, queue):
        super().know(queue)


class DelegatesToTheCurrentName(BuiltIn):
    def know(self, queue):
        self.register_queue(queue)


class OnlyFormerNames:
    """A driver that inherits nothing, and cannot store further attributes."""

    __slots__ = ("facts", "inner", "know")

    def __init__(self, inner):
        self.inner, self.facts, self.know = inner, inner.topology, inner.register_queue

    def __getattr__(self, name):
        if name in DRIVER_NAMES:
            raise AttributeError(name)
        return getattr(self.inner, name)


STYLES = {
    "current": BuiltIn,
    "subclass with a former name": OverridesKnow,
    "subclass with both names": DelegatesToTheCurrentName,
    "only former names": lambda: OnlyFormerNames(BuiltIn()),
    "proxy": lambda: Proxy(BuiltIn()),
    "proxy for former names": lambda: Proxy(OnlyFormerNames(BuiltIn())),
}


@pytest.fixture(params=STYLES.values(), ids=STYLES)
def driver(request):
    return request.param()


def test_declarations_and_messages_reach_the_driver(driver):
    transport = RemoteTransport(lambda _: driver, FEATURES)
    with closing(transport.connect(Address("fake"))) as connection:
        channel = connection.channel(Listener())
        channel.call(QueueDeclare("jobs", auto_delete=True))  # requires the registry
        assert driver.pop_calls("register_queue") == [("register_queue", "jobs")]
        assert len(driver.load()) == 1
        channel.publish("", "jobs", b"job", channel.properties({}))
        assert channel.get("jobs", no_ack=True) is not None
        channel.call(QueueDelete("jobs"))
        assert driver.load() == {}


@pytest.mark.parametrize(
    "interface", [HidesQueues, SupportsPeers, SupportsProvisioning, SupportsRegistry]
)
def test_an_optional_interface_is_found(driver, interface):
    assert isinstance(adapt(driver), interface)


@pytest.mark.parametrize("interface", [Interruptible, LeasesByLevels, SupportsForget])
def test_no_interface_is_added(driver, interface):
    assert not isinstance(adapt(driver), interface)


def test_a_subclass_keeps_its_base_classes_and_the_methods_of_its_instance():
    class Subclass(SQSDriver):
        def __init__(self):
            self.topology, self.interrupt = None, lambda: None

        def know(self, queue):
            self.known = queue

    subclass = Subclass()
    adapted = adapt(subclass)
    adapted.register_queue("q")
    assert subclass.known == "q"
    assert isinstance(adapted, LeasesByLevels)
    assert adapted.interrupt is subclass.interrupt


@pytest.mark.parametrize("wrap", [lambda it: it, Proxy, OnlyFormerNames])
@pytest.mark.parametrize(
    ("flag", "values"), [("size_is_expensive", [True, False]), ("counted_per_ms", [100, 5])]
)
def test_a_flag_may_be_an_attribute_that_changes(wrap, flag, values):
    driver = BuiltIn()
    setattr(driver, flag, values[0])
    adapted = adapt(wrap(driver))
    for value in values:
        setattr(driver, flag, value)
        assert adapted.features == replace(FEATURES, **{flag: value})


def test_get_does_not_count_if_an_attribute_forbids_it():
    driver = FakeDriver(FakeBackend())
    driver.size_is_expensive = True
    client = FakeClient(driver)
    with closing(client.connection):
        client.channel.call(QueueDeclare("q"))
        client.publish("q", b"job")
        driver.calls.clear()
        assert client.channel.get("q") is not None
        assert driver.pop_calls("size") == []


def test_a_current_driver_is_not_wrapped():
    for driver in BuiltIn(), FakeDriver(FakeBackend()):
        assert adapt(driver) is driver


@pytest.mark.parametrize(
    "kind", [MongoDriver, NatsDriver, RedisDriver, ServiceBusDriver, SQSDriver]
)
def test_a_built_in_driver_has_the_old_names(kind: Any) -> None:
    driver = kind.__new__(kind)  # not connected
    driver.topology = object()
    assert driver.facts is driver.topology
    assert driver.know == driver.register_queue
    assert adapt(driver) is driver


def test_renamed_classes_and_functions_have_aliases() -> None:
    assert remote.Facts is remote.TopologyStore
    assert fields.message_of is fields.message_from_fields
    assert fields.texts_of is fields.message_to_fields
