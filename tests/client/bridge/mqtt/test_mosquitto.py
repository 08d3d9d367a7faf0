"""Bridges to and from a real Mosquitto, including recovery from kill -9."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from minibroker.wire.amqp.spec import ConfirmSelect, QueueBind, QueueDeclare
from minibroker_client import Connection
from minibroker_client.bridge import Bridge, BridgeLink

from ....support.servers.serve import environment
from ....support.waiting import TIMEOUT, wait_until
from ..conftest import BrokerEnd, MakeLink
from ..test_kill import count
from .conftest import QUICK_RETRIES, MqttPeer, UnboundedMosquitto, connect_peer

BODIES = [b"%d" % number for number in range(600)]


def test_topics_become_routing_keys_and_wildcards_filter_them(
    down: MakeLink, far: BrokerEnd, mqtt_peer: MqttPeer
) -> None:
    far.raw.call(QueueBind("q", "amq.topic", "#"))
    link = down(queue="sensors/+/temp", exchange="amq.topic", routing_key=None)
    with Bridge(link) as bridge:
        wait_until(lambda: bridge.health()["down"].state == "running")
        for topic in ("sensors/7/temp", "sensors/7/humidity", "sensors/a.b/temp", "sensors/temp"):
            mqtt_peer.publish(topic, topic.encode())
        wait_until(lambda: bridge.health()["down"].forwarded == 2)
    taken = {each.routing_key: each.body for each in far.take()}
    assert taken == {"sensors.7.temp": b"sensors/7/temp", "sensors.a/b.temp": b"sensors/a.b/temp"}


def test_keys_become_topics_with_properties_in_order(
    up: MakeLink, near: BrokerEnd, mqtt_peer: MqttPeer
) -> None:
    mqtt_peer.subscribe("site/#")
    near.raw.call(QueueBind("q", "amq.topic", "#"))
    bodies = [b"%d" % number for number in range(100)]
    near.publish(
        *bodies, key="a.b", exchange="amq.topic", content_type="text/plain", correlation_id="c",
        reply_to="me.too", expiration="60000", message_id="m", headers={"n": 1},
    )  # fmt: skip
    with Bridge(up(exchange="amq.topic", target_options={"prefix": "site"})):
        wait_until(lambda: len(mqtt_peer.messages) == 100)
    assert [each.payload for each in mqtt_peer.messages] == bodies
    message = mqtt_peer.messages[0]
    properties = message.properties
    assert (message.topic, message.qos, message.retain) == ("site/a/b", 1, False)
    assert (properties.ContentType, properties.CorrelationData) == ("text/plain", b"c")
    assert properties.ResponseTopic == "site/me/too"
    assert 0 < properties.MessageExpiryInterval <= 60
    users = dict(properties.UserProperty)
    assert users["amqp-message-id"] == "m"
    assert (users["n"], users["x-minibroker-bridge"]) == ("1", "up")


@pytest.mark.parametrize("protocol", ["5", "3.1.1"])
def test_retained_messages_are_stored_by_the_server_and_delivered_once(
    up: MakeLink, down: MakeLink, near: BrokerEnd, far: BrokerEnd, mqtt_peer, protocol
) -> None:
    near.raw.call(QueueBind("q", "amq.topic", "#"))
    near.publish(b"1", key="s.1", exchange="amq.topic")
    near.publish(b"2", key="s.2", exchange="amq.topic", headers={"x-mqtt-retain": False})
    with Bridge(up(target_options={"retain": True})) as bridge:
        wait_until(lambda: bridge.health()["up"].forwarded == 2)
    received = []
    for marker in (b"first run", b"second run"):
        with Bridge(down(source_options={"protocol": protocol})) as bridge:
            wait_until(lambda bridge=bridge: bridge.health()["down"].state == "running")
            mqtt_peer.publish("s/live", marker)
            wait_until(
                lambda marker=marker: (
                    received.extend(far.take()) or marker in [each.body for each in received]
                )
            )
    taken = [each for each in received if not each.body.endswith(b"run")]
    assert sorted(each.body for each in taken) == [b"1", b"2"]
    assert all(each.properties.headers["x-mqtt-retain"] is True for each in taken)


def test_protocol_3_1_1_carries_body_and_topic(
    up: MakeLink, down: MakeLink, near: BrokerEnd, far: BrokerEnd
) -> None:
    older = {"protocol": "3.1.1"}
    near.raw.call(QueueBind("q", "amq.topic", "#"))
    with Bridge(down(source_options=older)) as bridge:
        wait_until(lambda: bridge.health()["down"].state == "running")
    near.publish(*BODIES[:200], key="s.1", exchange="amq.topic", headers={"a": "b"})
    with Bridge(up(target_options=older)) as bridge:
        wait_until(lambda: bridge.health()["up"].forwarded == 200)
    with Bridge(down(source_options=older)) as bridge:
        wait_until(lambda: bridge.health()["down"].forwarded == 200)
    taken = far.take()
    assert [bytes(each.body) for each in taken] == BODIES[:200]
    assert list(taken[0].properties.headers) == ["x-minibroker-bridge", "x-minibroker-check"]
    assert len({each.properties.message_id for each in taken}) == 200


def test_bidirectional_links_do_not_loop(
    mosquitto: UnboundedMosquitto, near: BrokerEnd, mqtt_peer: MqttPeer
) -> None:
    for queue in ("out", "in"):
        near.raw.call(QueueDeclare(queue, durable=True))
        near.raw.call(QueueBind(queue, "amq.topic", "s.#"))
    common: dict[str, Any] = {"exchange": "amq.topic", **QUICK_RETRIES}
    outbound = BridgeLink(
        name="there", source=near.where, queue="out", target=mosquitto.url, **common
    )
    back = BridgeLink(name="back", source=mosquitto.url, queue="s/#", target=near.where, **common)
    mqtt_peer.subscribe("s/#")
    with Bridge(outbound, back) as bridge:
        wait_until(lambda: all(each.state == "running" for each in bridge.health().values()))
        near.publish(b"1", key="s.1", exchange="amq.topic")
        mqtt_peer.publish("s/2", b"2")
        wait_until(lambda: [each.forwarded for each in bridge.health().values()] == [1, 1])
        wait_until(lambda: [each.looped for each in bridge.health().values()] == [1, 1])
    assert sorted(near.bodies("in")) == [b"1", b"2"]
    assert sorted(each.payload for each in mqtt_peer.messages) == [b"1", b"2"]


@pytest.mark.parametrize(("persistent", "stored"), [(True, 3), (False, 2)])
def test_identical_messages_get_different_ids_and_survive_a_restart_of_the_spool(
    down, mqtt_peer, tmp_path, persistent, stored
):
    spool = f"file://{tmp_path}/spool"
    with Bridge(down(target=spool, declare=["to"], persistent=persistent)) as bridge:
        wait_until(lambda: bridge.health()["down"].state == "running")
        mqtt_peer.publish("s/1", b"same", b"same")
        mqtt_peer.publish("s/1", b"same", qos=0)
        wait_until(lambda: bridge.health()["down"].forwarded == 3)
    with (end := BrokerEnd(spool)).connection:
        assert len({each.properties.message_id for each in end.take()}) == stored


def test_a_qos_0_message_survives_the_loss_of_its_source(down, far, mosquitto):
    with Bridge(down(routing_key="later")) as bridge:
        wait_until(lambda: bridge.health()["down"].state == "running")
        with connect_peer(mosquitto) as peer:
            peer.publish("s/1", b"1", b"2", qos=0)
            wait_until(lambda: bridge.health()["down"].aside == 2)
        mosquitto.restart()
        far.raw.call(QueueDeclare("later", durable=True))
        wait_until(lambda: bridge.health()["down"].forwarded == 2)
    assert far.bodies("later") == [b"1", b"2"]


@pytest.mark.parametrize(("key", "counts"), [("q", (3, 0)), ("missing", (0, 3))])
def test_stopping_forwards_the_qos_0_messages_or_counts_them(down, mqtt_peer, key, counts):
    with Bridge(down(routing_key=key, rate=0.001, burst=1)) as bridge:
        wait_until(lambda: bridge.health()["down"].state == "running")
        mqtt_peer.publish("s/1", b"1", qos=0)
        # The lag is measured periodically, so an old value may include a forwarded message.
        wait_until(lambda: bridge.health()["down"].forwarded == (key == "q"))
        mqtt_peer.publish("s/1", b"2", b"3", qos=0)
        wait_until(lambda: (it := bridge.health()["down"]).forwarded + (it.lag or 0) == 3)
    assert (bridge.health()["down"].forwarded, bridge.health()["down"].dropped) == counts


def test_one_message_that_mosquitto_rejects_does_not_block_the_link(
    mosquitto: UnboundedMosquitto, up: MakeLink, near: BrokerEnd, mqtt_peer: MqttPeer
) -> None:
    rules = mosquitto.directory / "acl"
    rules.write_text("topic readwrite open/#\n")
    mosquitto.lines = [f"acl_file {rules}", "max_packet_size 2000"]
    mosquitto.restart()
    near.raw.call(QueueBind("q", "amq.topic", "#"))
    for key, body in (
        ("open.1", b"1"), ("closed.1", b"2"), ("open.1", b"x" * 3000), ("open.a\nb", b"4"),
        ("open.1", b"5"),
    ):  # fmt: skip
        near.publish(body, key=key, exchange="amq.topic", headers={"trace": "one\ntwo"})
    with connect_peer(mosquitto) as reading:
        reading.subscribe("open/#")
        with Bridge(up(unfit="drop")) as bridge:
            wait_until(lambda: bridge.health()["up"].forwarded == 2)
            health = bridge.health()["up"]
        wait_until(lambda: len(reading.messages) == 2)
    assert (health.forwarded, health.dropped) == (2, 2)
    assert near.bodies() == [b"2"]  # the forbidden message
    assert [each.payload for each in reading.messages] == [b"1", b"5"]
    assert ("trace", r'"one\ntwo"') in reading.messages[0].properties.UserProperty


def test_the_order_of_a_topic_is_preserved_for_each_qos(
    down: MakeLink, far: BrokerEnd, mqtt_peer: MqttPeer
) -> None:
    """The order across QoS levels is not checked: Mosquitto forwards QoS 2 only after PUBREL."""
    with Bridge(down()) as bridge:
        wait_until(lambda: bridge.health()["down"].state == "running")
        sent = [mqtt_peer.client.publish("s/1", b"%d" % n, 1 + n % 2) for n in range(200)]
        for each in sent:
            each.wait_for_publish(TIMEOUT)
        wait_until(lambda: bridge.health()["down"].forwarded == 200)
    received = [int(body) for body in far.bodies()]
    for level in (0, 1):
        assert [n for n in received if n % 2 == level] == list(range(level, 200, 2))


def assert_all_forwarded(messages: list[Any]) -> None:
    """Assert that all messages arrived in order, and that only duplicates share a message ID."""
    assert list(dict.fromkeys(bytes(each.body) for each in messages)) == BODIES
    ids = {(bytes(each.body), each.properties.message_id) for each in messages}
    assert len({message_id for _, message_id in ids}) == len(BODIES)


def fill(url: str) -> None:
    """Declare the queue `q` and publish `BODIES` to it without message IDs."""
    with Connection(url) as connection:
        raw = connection.channel()._usable_transport
        raw.call(QueueDeclare("q", durable=True))
        raw.call(ConfirmSelect())
        for body in BODIES:
            raw.publish("", "q", body, raw.properties({"delivery_mode": 2}))
        raw.wait_for_answers(0, 20)


def start_bridge(source: str, queue: str, target: str, exchange: str, *more: str) -> Any:
    return subprocess.Popen(
        [
            sys.executable, "-m", "minibroker", "bridge", "--from", source, "--queue", queue,
            "--to", target, "--exchange", exchange, *more, "--rate", "1000",
        ],
        stderr=subprocess.DEVNULL, env=environment(),
    )  # fmt: skip


def create_subscription(link: BridgeLink) -> None:
    """Run a link briefly, so that the server stores later messages for its subscription."""
    with Bridge(link) as bridge:
        wait_until(lambda: bridge.health()[link.name].state == "running")


def kill_bridge_when(condition: Callable[[], object], *arguments: str) -> None:
    """Run a bridge in a subprocess, and kill the process once `condition` is true."""
    process = start_bridge(*arguments)
    try:
        wait_until(condition)
    finally:
        process.kill()
        process.wait()


def test_killed_bridges_resume_where_they_stopped(
    mosquitto: UnboundedMosquitto, down: MakeLink, far: BrokerEnd, tmp_path: Path
) -> None:
    source_url = f"file://{tmp_path}/away"
    fill(source_url)
    create_subscription(down())
    outbound = ("--name", "up", "--routing-key", "s.1")
    with connect_peer(mosquitto) as counting:
        counting.subscribe("s/#")
        for part in (150, 300):
            kill_bridge_when(
                lambda part=part: len(counting.messages) >= part,
                source_url, "q", mosquitto.url, "amq.topic", *outbound,
            )  # fmt: skip
    up = BridgeLink(
        name="up", source=source_url, queue="q", target=mosquitto.url, exchange="",
        routing_key="s.1", **QUICK_RETRIES,
    )  # fmt: skip
    with Bridge(up) as bridge:
        wait_until(lambda: bridge.health()["up"].lag == 0)
    assert count(source_url, "q") == 0
    back = ("--name", "down", "--routing-key", "q")
    with far.where.listen() as server:
        for part in (150, 300):
            kill_bridge_when(
                lambda part=part: far.count() >= part,
                mosquitto.url, "s/#", server.url, "", *back,
            )  # fmt: skip
        assert far.count() < len(BODIES)
    taken = far.take()
    with Bridge(down()):
        wait_until(lambda: all_received(taken, far))
    assert_all_forwarded(taken)


@pytest.mark.sample(1)
@pytest.mark.parametrize("end", ["kill", "stop"])
def test_a_restarted_source_delivers_all_messages(
    end: str, mosquitto: UnboundedMosquitto, down: MakeLink, far: BrokerEnd
) -> None:
    link = down(rate=1000)
    create_subscription(link)
    with connect_peer(mosquitto) as publishing:
        publishing.publish("s/1", *BODIES)
    mosquitto.stop()  # a graceful stop saves all messages to disk
    mosquitto.start()
    with Bridge(link) as bridge:
        wait_until(lambda: bridge.health()["down"].forwarded > 150)
        getattr(mosquitto, end)()
        wait_until(lambda: bridge.health()["down"].state == "retrying")
        mosquitto.start()
        wait_until(lambda: bridge.health()["down"].state == "running")
        taken: list[Any] = []
        wait_until(lambda: all_received(taken, far))
    assert list(dict.fromkeys(bytes(each.body) for each in taken)) == BODIES


def test_a_killed_target_receives_all_unconfirmed_messages_again(
    mosquitto: UnboundedMosquitto, up: MakeLink, down: MakeLink, near: BrokerEnd, far: BrokerEnd
) -> None:
    create_subscription(down())
    near.publish(*BODIES)
    with Bridge(up(rate=1000, routing_key="s.1")) as bridge:
        wait_until(lambda: bridge.health()["up"].forwarded > 150)
        mosquitto.kill()
        wait_until(lambda: bridge.health()["up"].state == "retrying")
        confirmed = bridge.health()["up"].forwarded
        mosquitto.start()
        wait_until(lambda: bridge.health()["up"].lag == 0)
    assert 150 < confirmed < len(BODIES)
    taken: list[Any] = []
    with Bridge(down()):
        wait_until(lambda: all_received(taken, far, confirmed))
    seen = list(dict.fromkeys(int(each.body) for each in taken))
    assert seen == sorted(seen)


def test_a_restarted_target_receives_all_messages(
    mosquitto: UnboundedMosquitto, up: MakeLink, down: MakeLink, near: BrokerEnd, far: BrokerEnd
) -> None:
    create_subscription(down())
    near.publish(*BODIES)
    with Bridge(up(rate=1000, routing_key="s.1")) as bridge:
        wait_until(lambda: bridge.health()["up"].forwarded > 150)
        mosquitto.stop()
        wait_until(lambda: bridge.health()["up"].state == "retrying")
        assert bridge.health()["up"].lag
        mosquitto.start()
        wait_until(lambda: bridge.health()["up"].lag == 0)
    assert near.count() == 0
    with Bridge(down()):
        wait_until(lambda: far.count() >= len(BODIES))
    assert_all_forwarded(far.take())


def all_received(taken: list[Any], side: BrokerEnd, first: int = 0) -> bool:
    """Move ready messages to `taken`, and return whether it includes all of `BODIES[first:]`."""
    taken += side.take()
    return {bytes(each.body) for each in taken} >= set(BODIES[first:])


def test_the_link_retries_while_the_server_is_down(
    mosquitto: UnboundedMosquitto, up: MakeLink, near: BrokerEnd
) -> None:
    mosquitto.kill()
    near.publish(b"1")
    with Bridge(up(unroutable="drop")) as bridge:
        wait_until(lambda: bridge.health()["up"].state == "retrying")
        assert "cannot connect to mqtt://127.0.0.1" in str(bridge.health()["up"].last_error)
        mosquitto.start()
        wait_until(lambda: bridge.health()["up"].forwarded == 1)
        assert bridge.health()["up"].state == "running"


def test_two_mqtt_servers_share_their_topics(mosquitto, mqtt_peer, far):
    far.raw.call(QueueBind("q", "amq.topic", "#"))
    mqtt_peer.subscribe("s/#")
    with far.where.listen(mqtt=0) as server:
        links = [
            BridgeLink(name=name, source=source, queue="s/#", target=target, exchange="")
            for name, source, target in (
                ("there", mosquitto.url, server.mqtt_url), ("back", server.mqtt_url, mosquitto.url),
            )
        ]  # fmt: skip
        with Bridge(*links) as bridge:
            wait_until(lambda: all(each.state == "running" for each in bridge.health().values()))
            mqtt_peer.publish("s/1", b"1")
            far.publish(b"2", exchange="amq.topic", key="s.2")
            wait_until(lambda: [each.looped for each in bridge.health().values()] == [1, 1])
    assert sorted(far.bodies()) == [b"1", b"2"]
