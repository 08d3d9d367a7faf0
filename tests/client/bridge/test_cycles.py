"""Normalizing URLs to locations, and detecting links that form a loop."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from minibroker import Broker
from minibroker.wire.amqp.spec import ConfirmSelect, QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge import Bridge, BridgeLink, LinkError
from minibroker_client.bridge.locations import EndConnection, locations_of

from ...support.platforms import requires
from ...support.waiting import wait_until


def same_location(one: Any, other: Any) -> bool:
    return not locations_of(EndConnection(one)).isdisjoint(locations_of(EndConnection(other)))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("memory://a", "memory://a/"),
        ("amqp://localhost/", "amqp://me:secret@127.0.0.1:5672//"),
        ("amqps://Broker.example/", "minibroker://broker.example.:5672/"),
        ("amqp://b/v", ["amqp://a/v", "amqp://b/v"]),
        ("amqp://b/?heartbeat=9", "amqp://b/?ssl_ca_certs=ca.pem"),
        ("redis://b/0", "rediss://b:6379/0"),
        ("mqtt://b/", "mqtts://b:8883/?retain=true"),
        ("mqtt://b/?prefix=x", "mqtt://b/?retain=true&prefix=x"),
    ],
)
def test_urls_of_the_same_broker_have_the_same_location(one: str, other: str) -> None:
    assert same_location(one, other)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("memory://a", "memory://b"),
        ("amqp://b/v", "amqp://b/w"),
        ("amqp://b/", "amqp://b:5673/"),
        ("amqp://b/", "redis://b/"),
        ("mqtt://b/?prefix=x", "mqtt://b/?prefix=y"),
    ],
)
def test_urls_of_different_brokers_have_different_locations(one: str, other: str) -> None:
    assert not same_location(one, other)


@requires("symbolic links for unprivileged users")
def test_all_paths_of_a_data_directory_have_the_same_location(tmp_path: Path) -> None:
    (tmp_path / "spool").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "spool")
    assert same_location(f"file://{tmp_path}/link", f"file:{tmp_path}/x/../spool/")
    assert not same_location(f"file://{tmp_path}", f"file://{tmp_path}/spool")


def test_each_in_process_broker_has_its_own_location() -> None:
    with Broker() as one, Broker() as other:
        assert same_location(one, one)
        assert not same_location(one, other)


def link(source: str, target: str, **settings: Any) -> BridgeLink:
    return BridgeLink(
        **{"source": source, "queue": "q", "target": target, "exchange": "", **settings}
    )


@pytest.mark.parametrize(
    "links",
    [
        [link("amqp://localhost/", "amqp://127.0.0.1:5672/")],
        [link("memory://a", "memory://a", routing_key="q")],
        [link("memory://a", "memory://a", queue="x", routing_keys={"x": "y", "urgent": "x"})],
        [link("mqtt://b/", "mqtt://b/", queue="s/#")],
        [
            link("memory://a", "memory://b", name="up"),
            link("memory://b", "memory://a", name="down"),
        ],
        [
            link("memory://a", "memory://b", name="1", routing_key="x"),
            link("memory://b", "memory://c", name="2", queue="x"),
            link("memory://c", "memory://a", name="3", queue="x", routing_key="q"),
        ],
    ],
)
def test_links_that_loop_back_into_a_source_queue_are_rejected(links: list[BridgeLink]) -> None:
    with pytest.raises(LinkError, match="into the same queue"):
        Bridge(*links)


@pytest.mark.parametrize(
    "links",
    [
        [link("memory://a", "memory://a", exchange="amq.topic")],
        [link("memory://a", "memory://a", routing_key="other")],
        [link("mqtt://b/", "mqtt://b/?prefix=copy", queue="s/#")],
        [link("mqtt://a/", "mqtt://b/", queue="s/#"), link("mqtt://b/", "mqtt://a/", queue="s/#")],
        [
            link("memory://a", "memory://b", name="up", routing_key="x"),
            link("memory://b", "memory://a", name="down", routing_key="x"),
        ],
    ],
)
def test_links_without_a_loop_are_accepted(links: list[BridgeLink]) -> None:
    Bridge(*links)


def test_a_self_loop_through_another_address_loses_no_messages() -> None:
    with Broker() as broker, broker.listen("127.0.0.1", 0) as server, Connection(broker) as own:
        raw = own.channel()._usable_transport
        raw.call(QueueDeclare("q", durable=True))
        raw.call(ConfirmSelect())
        for body in (b"1", b"2"):
            raw.publish("", "q", body, raw.properties({}))
        raw.wait_for_answers(0, 5)
        circular = BridgeLink(name="up", source=broker, queue="q", target=server.url, exchange="")
        with Bridge(circular) as bridge:
            wait_until(lambda: bridge.health()["up"].state == "failed")
            assert "would loop back into 'q'" in str(bridge.health()["up"].last_error)
        assert raw.call(QueueDeclare("q", passive=True)).message_count == 2
