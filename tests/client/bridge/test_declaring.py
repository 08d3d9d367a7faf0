"""A link declares missing queues, exchanges and bindings."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from minibroker.wire.amqp.spec import ExchangeDeclare, QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge import Bridge, LinkError
from minibroker_client.bridge.declaring import with_directory_defaults
from minibroker_client.bridge.link import sides_to_declare

from ...support.waiting import wait_until
from .conftest import BrokerEnd, MakeLink


@pytest.mark.integration
def test_a_fresh_directory_gets_queue_exchange_and_bindings(
    tmp_path: Path, far: BrokerEnd, link: MakeLink
) -> None:
    directory_url = f"file://{tmp_path}/spool"
    up = link(
        source=directory_url, queue="out", queue_arguments={"x-max-length": 9}, routing_key="q",
        bindings={"readings": ["sensor.#", "alarm"], "amq.fanout": ""},
    )  # fmt: skip
    with Connection(directory_url) as own, Bridge(up) as bridge:
        wait_until(lambda: bridge.health()["up"].lag == 0)
        producer = own.Producer()
        producer.publish("1", exchange="readings", routing_key="sensor.7.temp")
        producer.publish("2", exchange="readings", routing_key="alarm")
        producer.publish("3", exchange="amq.fanout", routing_key="x")
        producer.publish("none", exchange="readings", routing_key="other")
        wait_until(lambda: bridge.health()["up"].forwarded == 3)
    assert far.bodies() == [b"1", b"2", b"3"]
    with Connection(directory_url) as again:  # the declarations are durable
        again.channel()._usable_transport.call(
            QueueDeclare("out", durable=True, arguments={"x-max-length": 9})
        )
        again.channel()._usable_transport.call(ExchangeDeclare("readings", "topic", durable=True))


@pytest.mark.integration
@pytest.mark.parametrize(
    ("settings", "queue"),
    [({"routing_key": "new"}, "new"), ({"routing_keys": {"q": "new", "x": "other"}}, "new")],
)
def test_the_queues_named_by_routing_keys_are_declared_at_the_target(
    near: BrokerEnd, far: BrokerEnd, link: MakeLink, settings: dict[str, Any], queue: str
) -> None:
    near.publish(b"1")
    with Bridge(link(declare=["to"], **settings)) as bridge:
        wait_until(lambda: bridge.health()["up"].forwarded == 1)
    assert far.bodies(queue) == [b"1"]


@pytest.mark.integration
def test_the_target_exchange_is_declared_unless_it_exists(far: BrokerEnd, link: MakeLink) -> None:
    far.raw.call(ExchangeDeclare("old", "fanout", durable=True))
    for exchange in ("old", "new"):
        with Bridge(link(declare=True, exchange=exchange, queue="made")) as bridge:
            wait_until(lambda bridge=bridge: bridge.health()["up"].lag == 0)
    far.raw.call(ExchangeDeclare("new", "topic", durable=True))
    far.raw.call(ExchangeDeclare("old", "fanout", durable=True))


@pytest.mark.parametrize("query", ["", "?shared=true"])
@pytest.mark.parametrize("is_mount_point", [False, True])
def test_a_source_directory_is_not_created(link, tmp_path, query, is_mount_point):
    directory = tmp_path / "spoool"
    if is_mount_point:
        directory.mkdir()
    with Bridge(with_directory_defaults(link(source=f"file://{directory}{query}"))) as bridge:
        wait_until(lambda: bridge.health()["up"].state == "retrying")
    assert "spoool is not a data directory yet" in bridge.health()["up"].last_error
    assert list(tmp_path.rglob("*")) == [directory] * is_mount_point


def test_nothing_is_declared_by_default(far: BrokerEnd, link: MakeLink) -> None:
    with Bridge(link(exchange="none")) as bridge:
        wait_until(lambda: bridge.health()["up"].state == "retrying")
        assert "no exchange 'none'" in str(bridge.health()["up"].last_error)


def test_a_dedicated_process_declares_only_in_a_target_directory(tmp_path, link):
    ends = {"source": f"file://{tmp_path}/spool", "target": f"file://{tmp_path}/central"}
    assert sides_to_declare(with_directory_defaults(link(**ends))) == ("to",)
    assert sides_to_declare(with_directory_defaults(link(**ends, declare=False))) == ()
    assert sides_to_declare(link(declare=True)) == ("from", "to")


@pytest.mark.parametrize(
    ("settings", "error_text"),
    [
        (
            {"declare": ["up"]},
            "declare must be true, false or a list of 'from' and 'to', got ['up']",
        ),
        (
            {"bindings": {"e": 1}},
            "bindings must be a table of strings or lists of strings, got {'e': 1}",
        ),
        ({"bindings": "e"}, "bindings must be a table, got 'e'"),
    ],
)
def test_invalid_declare_and_bindings_settings_are_reported(
    link: MakeLink, settings: Any, error_text: str
) -> None:
    with pytest.raises(LinkError) as caught:
        link(**settings)
    assert error_text in str(caught.value)
