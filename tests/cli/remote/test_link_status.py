"""`minibroker status` and the metrics show the bridge links that read from a broker."""

import re

import pytest

from minibroker import Broker, ManualClock, Properties
from minibroker.management.node import Node
from minibroker.management.routes.metrics import Metrics
from minibroker.model.links.status import links_of
from minibroker.model.method_table import call
from minibroker.wire.amqp.spec import BridgeNotes, BridgeStatus
from minibroker_client.bridge import Bridge, BridgeLink

from ...support.waiting import wait_until

HOUR = 3600


def links(broker):
    with broker._model.lock:
        return links_of(broker.vhosts["/"])


def states(broker):
    return {each.name: each.state for each in links(broker)}


def link(source, target, **settings):
    defaults = {"name": "up", "queue": "out", "exchange": "readings", "interval_max": 0.02}
    return BridgeLink(source=source, target=target, **defaults | settings)


def publish(channel, count=1):
    for _ in range(count):
        channel.publish("", "out", b"reading", Properties(delivery_mode=2))


@pytest.mark.integration
@pytest.mark.parametrize("scheme", ["memory", "amqp", "minibroker"])
def test_a_stalled_link_fails_the_status_until_it_recovers(cli, broker, scheme):
    channel = broker.connect().channel()
    channel.declare_queue("out", durable=True, arguments={"x-max-length": 3})
    publish(channel, 5)
    with Broker() as cloud, broker.listen() as server:
        source = broker if scheme == "memory" else server.url.replace("amqp", scheme)
        with Bridge(link(source, cloud)):
            wait_until(lambda: states(broker) == {"up": "stalled"})
            text = "\n".join(cli("status", status=1))
            assert re.search(r"link +up: stalled, queue out, backlog 3, oldest message 0:00", text)
            assert re.search(r"last error: to memory.*no exchange 'readings'", text)
            assert re.search(r"dropped +2 by length limits \(2 from out\)", text)
            assert cli.json("status", status=1)["minibroker_links"][0]["backlog"] == 3
            assert "dropped" in cli("queues")[0].lower()
            metrics = Metrics(Node(broker)).aggregated()
            labels = 'vhost="/",queue="out",link="up"'
            assert f"minibroker_link_healthy{{{labels}}} 0\n" in metrics
            assert f"minibroker_link_backlog_messages{{{labels}}} 3\n" in metrics
            assert f'minibroker_link_info{{{labels},state="stalled",last_error="to ' in metrics
            there = cloud.connect().channel()
            there.declare_queue("all")
            there.declare_exchange("readings", "fanout")
            there.bind_queue("all", "readings")
            wait_until(lambda: [(it.state, it.backlog) for it in links(broker)] == [("running", 0)])
            cli("status")
        wait_until(lambda: not links(broker))


@pytest.mark.parametrize(
    ("settings", "state", "error"),
    [
        ({"queue": "uot"}, "stalled", "no queue 'uot'"),
        ({"queue_arguments": {"x-message-ttl": 5}}, "failed", "inequivalent arg"),
        ({"exchange": "amq.topic"}, "stalled", "unroutable"),
    ],
)
def test_a_link_that_cannot_forward_is_shown_with_its_reason(broker, settings, state, error):
    channel = broker.connect().channel()
    channel.declare_queue("out", durable=True)
    publish(channel)
    with Broker() as cloud, Bridge(link(broker, cloud, **settings)):
        wait_until(lambda: states(broker) == {"up": state})
        assert error in links(broker)[0].last_error


@pytest.mark.integration
def test_a_link_from_mqtt_is_shown_at_its_target(cli, broker):
    with Broker() as sensors, sensors.listen(mqtt=0) as server:
        working = link(server.mqtt_url, broker, name="mqtt", queue="#", exchange="amq.topic")
        down = link("mqtt://127.0.0.1:1", broker, name="down", queue="#", exchange="amq.topic")
        with Bridge(working, down):
            wait_until(lambda: states(broker) == {"mqtt": "running", "down": "stalled"})
            sensors.connect().channel().publish("amq.topic", "unbound", b"reading")
            wait_until(lambda: states(broker)["mqtt"] == "stalled")
            assert "mqtt: stalled, from MQTT" in "\n".join(cli("status", status=1))
    assert not links(broker)


def reporting(broker, name=b"up", state="running", queue="out"):
    """Return the channel of a link that has sent one report."""
    channel = broker.connect().channel()
    channel.declare_queue("out", durable=True)
    call(channel, BridgeNotes("out"))
    call(channel, BridgeStatus(queue, state, name))
    return channel


def test_a_killed_link_is_shown_until_another_reads_its_queue():
    with Broker(clock=ManualClock()) as broker:
        reporting(broker, b"misspelled", "stalled", "uot").connection.close()
        reporting(broker).connection.close()
        assert states(broker) == {"up": "disconnected", "misspelled": "stalled"}
        broker.clock.advance(HOUR)
        assert states(broker) == {"up": "disconnected"}
        reporting(broker, b"renamed", "stalled").connection.close()
        assert states(broker) == {"renamed": "stalled"}
        broker.clock.advance(61)
        assert states(broker) == {"renamed": "disconnected"}


def test_a_silent_link_is_stalled_only_with_a_backlog():
    with Broker(clock=ManualClock()) as broker:
        channel = reporting(broker)
        broker.clock.advance(HOUR)
        publish(channel)
        assert states(broker) == {"up": "running"}
        broker.clock.advance(61)
        assert states(broker) == {"up": "stalled"}


@pytest.mark.parametrize("restarts", [False, True])
def test_the_age_follows_the_oldest_message_through_a_long_outage(tmp_path, restarts):
    clock = ManualClock()
    broker = Broker(data=tmp_path, clock=clock, fsync="never")
    channel = reporting(broker)
    for _ in range(168):
        publish(channel, 10)
        clock.advance(HOUR)
    if restarts:
        broker.close()
        broker = Broker(data=tmp_path, clock=clock, fsync="never")
        channel = reporting(broker)
    with broker:
        assert len(broker.vhosts["/"].queues["out"].arrivals._times) < 60
        for hours in range(168, 0, -1):
            tag = channel.get("out").entry.tag  # an unacked message still counts
            assert hours <= links(broker)[0].oldest_age / HOUR <= hours * 1.15
            channel.ack(tag)
            for _ in range(9):
                channel.get("out", no_ack=True)
        assert links(broker)[0].oldest_age is None
