"""A link's restarts do not use up the delivery limit of a quorum queue."""

import shutil

import pytest

from minibroker import Broker
from minibroker.wire.amqp.spec import QueueBind, QueueDeclare
from minibroker_client.bridge import Bridge

from ...support.waiting import wait_until
from .conftest import BrokerEnd
from .test_changed_settings import forward, source, sources  # noqa: F401 -- a fixture

ARGUMENTS = {"x-queue-type": "quorum", "x-delivery-limit": 3}
RESTARTS = 6
BODIES = [b"%d" % number for number in range(20)]


def fill(end):
    end.raw.call(QueueDeclare("out", durable=True, arguments=ARGUMENTS))
    end.raw.call(QueueBind("out", "amq.topic", "#"))
    end.publish(*BODIES, exchange="amq.topic", key="sensor.7", headers={"CC": ["q"], "n": 1})


def hold_all(bridge):
    wait_until(lambda: bridge.health()["up"].aside == len(BODIES), bridge.health)


@sources("amqp", "minibroker", "rabbitmq")
def test_no_message_is_lost_or_changed_by_restarts(source, far, link):  # noqa: F811 -- the fixture
    fill(source)
    up = link(**source.settings | {"routing_key": None}, queue="out", exchange="amq.topic")
    for _ in range(RESTARTS):
        with Bridge(up) as bridge:
            hold_all(bridge)
    far.raw.call(QueueBind("q", "amq.topic", "sensor.*"))
    forward(up, len(BODIES))
    arrived = far.take()
    assert [each.body for each in arrived] == BODIES
    assert (arrived[0].routing_key, arrived[0].headers["CC"]) == ("sensor.7", ["q"])
    assert "x-minibroker-original" not in arrived[0].headers
    assert (source.count("out"), source.count("q")) == (0, 0)


def test_a_power_cut_of_the_source_does_not_count_either(far, link, tmp_path):
    def up(broker):
        return link(source=broker, queue="out", exchange="amq.topic")

    with Broker(data=tmp_path / "0") as broker, (end := BrokerEnd(broker)).connection:
        fill(end)
    for run in range(RESTARTS):
        with Broker(data=tmp_path / str(run)) as broker, Bridge(up(broker)) as bridge:
            hold_all(bridge)
            with (end := BrokerEnd(broker)).connection:
                end.publish(b"commits the deliveries")
            shutil.copytree(tmp_path / str(run), tmp_path / str(run + 1))
    far.raw.call(QueueBind("q", "amq.topic", "#"))
    with Broker(data=tmp_path / str(RESTARTS)) as broker:
        forward(up(broker), len(BODIES))
    assert far.bodies() == BODIES


@pytest.mark.integration
def test_a_message_that_cannot_be_replaced_is_forwarded(near, far, link, monkeypatch):
    monkeypatch.setattr("minibroker_client.bridge.declaring.BRIDGE_METHODS", "as on RabbitMQ")
    fill(near)
    for _ in range(2):
        near.raw.reject(near.raw.get("out").delivery.tag)
    near.where.add_user("guest", password="guest")
    near.where.set_permissions("guest", "/", configure="", write="", read=".*")
    with near.where.listen() as server, Bridge(link(source=server.url, queue="out")) as bridge:
        wait_until(lambda: bridge.health()["up"].forwarded == len(BODIES))
    assert "cannot protect messages from the delivery limit" in bridge.health()["up"].last_error
    assert far.bodies() == BODIES
