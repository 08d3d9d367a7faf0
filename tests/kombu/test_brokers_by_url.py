"""Which broker a URL refers to, and how long that broker lives."""

from __future__ import annotations

import os
from importlib import import_module
from typing import Any

import pytest

import minibroker.kombu
from minibroker import Broker, ManualClock
from minibroker.errors import NotAllowed
from minibroker.kombu.brokers import Address, BrokerRegistry, address_of, normalize_name
from minibroker.kombu.shared_names import SharedNames

from ..support.platforms import skip_under_wine

kombu: Any = import_module("kombu")
pools: Any = import_module("kombu.pools")
exceptions: Any = import_module("amqp.exceptions")


def put(url: str, body: str) -> None:
    with kombu.Connection(url) as connection:
        connection.SimpleQueue("q").put(body)


def ready(broker: Broker, queue: str = "q") -> int:
    with broker.connect() as connection:
        return connection.channel().declare_queue(queue, passive=True).message_count


def test_message_survives_its_producer_disconnecting() -> None:
    put("minibroker://", "early")
    with kombu.Connection("minibroker+memory://") as connection:
        assert connection.SimpleQueue("q").get(timeout=5).payload == "early"


def test_each_name_has_a_broker_of_its_own() -> None:
    put("minibroker://one", "a")
    assert ready(minibroker.kombu.broker("one")) == 1
    assert minibroker.kombu.broker("one") is minibroker.kombu.broker("ONE")
    assert minibroker.kombu.broker("two").vhosts["/"].queues == {}


def test_broker_of_a_url_can_be_configured_before_connecting() -> None:
    minibroker.kombu.broker("shop").add_vhost("till")
    put("minibroker://shop/till", "a")
    assert "q" in minibroker.kombu.broker("shop").vhosts["till"].queues


def test_reset_discards_the_brokers_of_all_urls() -> None:
    put("minibroker://", "a")
    before = minibroker.kombu.broker()
    minibroker.kombu.reset()
    assert before.closed
    assert minibroker.kombu.broker() is not before
    assert minibroker.kombu.broker().vhosts["/"].queues == {}


def test_a_broker_that_was_closed_is_not_found_again() -> None:
    minibroker.kombu.broker().close()
    put("minibroker://", "a")
    assert ready(minibroker.kombu.broker()) == 1


def test_use_installs_a_broker_and_leaves_it_open() -> None:
    with Broker(clock=ManualClock()) as mine:
        with minibroker.kombu.use(mine) as given:
            assert given is mine
            assert minibroker.kombu.broker() is mine
            put("minibroker://", "a")
        assert minibroker.kombu.broker() is not mine
        assert ready(mine) == 1


def test_uses_may_be_nested_and_reset_leaves_them_alone() -> None:
    with Broker() as outer, Broker() as inner, minibroker.kombu.use(outer):
        with minibroker.kombu.use(inner):
            with minibroker.kombu.use(outer):
                assert minibroker.kombu.broker() is outer
            assert minibroker.kombu.broker() is inner
        minibroker.kombu.reset()
        assert minibroker.kombu.broker() is outer
        assert not outer.closed


@pytest.mark.parametrize("url", ["minibroker://", "minibroker+memory://"])
def test_pool_reconnects_when_the_broker_is_replaced(url: str) -> None:
    connection = kombu.Connection(url)

    def publish() -> None:
        with pools.producers[connection].acquire(block=True) as producer:
            producer.publish("a", routing_key="q", declare=[kombu.Queue("q")])

    publish()
    with Broker() as first, minibroker.kombu.use(first):
        publish()
        with Broker() as second, minibroker.kombu.use(second):
            publish()
            assert ready(second) == 1
        publish()
        assert ready(first) == 2
    publish()
    assert ready(minibroker.kombu.broker()) == 2


def test_consumer_gets_an_error_when_the_broker_is_replaced() -> None:
    with kombu.Connection("minibroker://") as connection:
        kombu.Consumer(connection, [kombu.Queue("q")], callbacks=[print]).consume()
        with Broker() as other, minibroker.kombu.use(other):
            with pytest.raises(exceptions.ConnectionForced, match="now refers to another broker"):
                connection.drain_events(timeout=5)
            assert not connection.connected


def forked(brokers: BrokerRegistry, names: SharedNames) -> BrokerRegistry:
    """Simulate a fork, and return the registry in the state that a child would have."""
    names._forked(os.getppid())
    brokers.forked()
    return brokers


@skip_under_wine("Wine 8 crashes in os.getppid")
def test_forked_child_does_not_use_its_copy_of_the_broker() -> None:
    names = SharedNames()
    brokers = BrokerRegistry(names)
    parents = brokers.find("mine")
    child = forked(brokers, names)
    with pytest.raises(NotAllowed, match=f"memory of process {os.getppid()}.*server.url"):
        child.find("mine")
    with child.find("of the child") as own:
        assert own is not parents
    parents.close()


@skip_under_wine("Wine 8 crashes in os.getppid")
def test_forked_child_gets_a_new_broker_after_reset() -> None:
    names = SharedNames()
    brokers = BrokerRegistry(names)
    parents = brokers.find("")
    child = forked(brokers, names)
    child.reset()
    assert child.find("") is not parents
    child.reset()
    assert not parents.closed
    parents.close()


# -- URL parsing


@pytest.mark.parametrize("scheme", ["minibroker", "minibroker+memory"])
@pytest.mark.parametrize(
    ("rest", "address"),
    [
        ("", Address("", "/", "guest")),
        ("/", Address("", "/", "guest")),
        ("localhost//", Address("", "/", "guest")),
        ("/shop", Address("", "shop", "guest")),
        ("tests", Address("tests", "/", "guest")),
        ("Tests/shop", Address("tests", "shop", "guest")),
        ("tests/a%2Fb", Address("tests", "a/b", "guest")),
        ("ann:secret@tests/shop", Address("tests", "shop", "ann")),
    ],
)
def test_both_schemes_give_the_same_address(scheme: str, rest: str, address: Address) -> None:
    assert address_of(kombu.Connection(f"{scheme}://{rest}")) == address


@pytest.mark.parametrize("url", ["minibroker://tests/shop", "minibroker+memory://tests/shop"])
def test_a_clone_has_the_address_of_its_original(url: str) -> None:
    assert address_of(kombu.Connection(url).clone()) == Address("tests", "shop", "guest")


@pytest.mark.parametrize("url", ["minibroker://b/shop", "minibroker+memory://b/shop"])
def test_a_connection_that_switches_to_the_next_url_has_its_address(url: str) -> None:
    connection = kombu.Connection("minibroker+memory://a")
    connection.switch(url)
    assert address_of(connection) == Address("b", "shop", "guest")
    assert connection.transport.driver_name == "minibroker"


def test_parameters_fill_in_missing_url_parts() -> None:
    connection = kombu.Connection("minibroker://", userid="ann", virtual_host="shop")
    assert address_of(connection) == Address("", "shop", "ann")


def test_url_shown_by_kombu_refers_to_the_same_broker() -> None:
    shown = kombu.Connection("minibroker://").as_uri()
    assert address_of(kombu.Connection(shown)) == Address("", "/", "guest")


def test_broker_names_are_compared_like_host_names() -> None:
    assert normalize_name("TESTS") == "tests"
    assert normalize_name(None) == normalize_name("localhost") == ""
