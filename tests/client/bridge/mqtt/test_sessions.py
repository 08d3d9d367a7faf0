"""Links with an explicit MQTT client ID: shared IDs, and sessions that had another filter."""

import pytest

from minibroker.wire.amqp.spec import QueueDeclare
from minibroker_client.bridge import Bridge, BridgeLink, LinkError
from minibroker_client.bridge.mqtt.conversion import topic_matcher

from ....support.waiting import wait_until
from .test_mosquitto import create_subscription

PROTOCOLS = ["5", "3.1.1"]
URL = "mqtt://127.0.0.1/?client_id=device"


def downlink(url=URL, name="down", **settings):
    return BridgeLink(name=name, source=url, queue="s", target="memory://", exchange="", **settings)


def uplink(url=URL, name="up", **settings):
    return BridgeLink(name=name, source="memory://", queue="q", target=url, exchange="", **settings)


def relay(url):
    return BridgeLink(source=URL, queue="a", target=url, exchange="", routing_key="b")


@pytest.mark.parametrize(
    "links",
    [
        lambda: (downlink(), uplink()),
        lambda: (uplink(), downlink()),
        lambda: (downlink(), downlink(name="other")),
        lambda: (downlink(), uplink("mqtt://localhost", target_options={"client_id": "device"})),
        lambda: (downlink(), uplink(f"{URL}&prefix=site")),
        lambda: (downlink(), uplink(["mqtt://127.0.0.1:1/", URL])),
        lambda: (uplink(), uplink(name="other", unfit="drop")),
        lambda: (relay(URL),),
    ],
)
def test_ends_that_could_lose_messages_by_sharing_a_client_id_are_rejected(links):
    with pytest.raises(LinkError, match="both use the MQTT client ID 'device'"):
        Bridge(*links())


@pytest.mark.parametrize(
    "links",
    [
        lambda: (downlink(), uplink(f"{URL}-up")),
        lambda: (downlink(), uplink("mqtt://127.0.0.1:1/?client_id=device")),
        lambda: (downlink(), uplink("mqtt://vhost%3Auser:secret@127.0.0.1/?client_id=device")),
        lambda: (downlink("mqtt://127.0.0.1/"), uplink("mqtt://127.0.0.1/")),
        lambda: (downlink([URL, URL]),),
        lambda: (relay("mqtt://127.0.0.1:1/?client_id=device"),),
    ],
)
def test_ends_with_separate_sessions_are_accepted(links):
    Bridge(*links())


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_two_targets_with_one_client_id_lose_nothing(up, near, mqtt_peer, protocol):
    mqtt_peer.subscribe("#")
    near.raw.call(QueueDeclare("r", durable=True))
    for queue in "qr":
        near.publish(*(b"%d" % number for number in range(20)), key=queue)
    options = {"client_id": "device", "protocol": protocol}
    with Bridge(*(up(name=queue, queue=queue, target_options=options) for queue in "qr")):
        wait_until(lambda: len({(each.topic, each.payload) for each in mqtt_peer.messages}) == 40)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_resumed_session_forwards_only_the_current_filter(down, far, mqtt_peer, caplog, protocol):
    options = {"client_id": "device", "protocol": protocol}
    for topic_filter in ("old/#", "new/#"):
        create_subscription(down(queue=topic_filter, source_options=options))
    for number in range(25):  # more than Mosquitto sends without an ack
        mqtt_peer.publish("old/1", b"old")
        mqtt_peer.publish("new/1", b"%d" % number)
    with Bridge(down(queue="new/#", source_options=options, confirm_window=2)) as bridge:
        wait_until(lambda: bridge.health()["down"].forwarded >= 25)
        mqtt_peer.publish("old/1", *[b"old"] * 25)
        mqtt_peer.publish("old/1", b"old", qos=0)
        mqtt_peer.publish("new/1", b"25")
        wait_until(lambda: bridge.health()["down"].forwarded >= 26)
    assert far.bodies() == [b"%d" % number for number in range(26)]
    assert caplog.text.count("earlier topic filter, such as 'old/1'") == 1


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize(("old", "new"), [("s/#", "s/1"), ("s/1", "s/#"), ("s/1", "s/1")])
def test_overlapping_filters_forward_each_message_once(down, far, mqtt_peer, protocol, old, new):
    options = {"client_id": "device", "protocol": protocol}
    create_subscription(down(queue=old, source_options=options))
    mqtt_peer.publish("s/1", b"stored", b"earlier")
    with Bridge(down(queue=new, source_options=options)) as bridge:
        wait_until(lambda: bridge.health()["down"].forwarded == 2)
        mqtt_peer.publish("s/1", b"first", b"1", b"2", b"3")
        bodies = []
        wait_until(lambda: bodies.extend(far.bodies()) or b"3" in bodies)
    bodies += far.bodies()
    assert bodies[:3] == [b"stored", b"earlier", b"first"]
    assert [each for each in bodies[3:] if each != b"first"] == [b"1", b"2", b"3"]


def test_a_session_on_minibroker_forwards_a_topic_that_the_server_has_rewritten(near, far, link):
    with near.where.listen(port=0, mqtt=0) as server:
        options = {"client_id": "device", "protocol": "3.1.1"}
        down = link(source=server.mqtt_url, queue="v1.0/#", source_options=options, routing_key="q")
        create_subscription(down)
        near.publish(b"1", key="v1.0.temp", exchange="amq.topic")
        with Bridge(down):
            wait_until(far.count)


@pytest.mark.parametrize(
    ("topic_filter", "matching", "others"),
    [
        ("a/b", ["a/b"], ["a", "a/bc", "a/b/c", "A/b", "a.b"]),
        ("a/+", ["a/b", "a/", "a/b.c"], ["a", "a/b/c"]),
        ("a/#", ["a", "a/", "a/b/c", "a/\n"], ["ab", "b/a"]),
        ("#", ["a", "/", "$a/b"], []),
        ("+/(a)", ["/(a)", "b/(a)"], ["b/a"]),
        ("$SYS/a", ["$SYS/a"], ["$SYS/b"]),
        ("a.b/*", ["a.b/*", "a/b/c"], ["axb/c"]),  # RabbitMQ
        ("a.*", ["a/b", "a.*"], ["a", "b/c"]),  # RabbitMQ and MiniBroker
        ("a.*.c/#", ["a/b/c", "a/b/c/d"], ["a/b/d"]),
        ("$queue/a", ["a"], ["b"]),  # EMQX
    ],
)
def test_a_filter_matches_every_topic_that_a_server_may_deliver(topic_filter, matching, others):
    assert list(filter(topic_matcher(topic_filter), matching + others)) == matching
