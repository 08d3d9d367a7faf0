"""Persistent sessions, wills and retained messages, including across a broker restart."""

from __future__ import annotations

import gc
import weakref
from typing import TYPE_CHECKING

import pytest

from minibroker import Broker
from minibroker.server import ServerSettings
from minibroker.wire import mqtt
from minibroker.wire.mqtt import MQTT5, Reason

from ...support.counting import calls
from .mqtt_pair import Device

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from minibroker import ManualClock


@pytest.mark.parametrize("version", [4, MQTT5])
def test_messages_for_an_offline_client_are_persisted(
    make_broker: Callable[..., Broker], tmp_path: Path, version: int
) -> None:
    broker = make_broker(data=tmp_path)
    device, sender = Device(broker, version), Device(broker, version)
    lasting = {"session_expiry": 100} if version == MQTT5 else {}
    assert device.connect(clean=False, **lasting).codes == b"\0\0"
    device.subscribe("a/#")
    sender.connect("sender")
    sender.publish("a/b", b"unacked")
    (unacked,) = device.read()
    device.drop()
    sender.publish("a/b", b"away")
    sender.publish("state", b"on", retain=True)
    broker.close()

    broker = make_broker(data=tmp_path)
    device = Device(broker, version)
    assert device.connect(clean=False, **lasting).codes == b"\1\0"
    assert [(each.body, each.dup) for each in device.early] == [
        (b"unacked", True),
        (b"away", False),
    ]
    assert unacked.qos == 1
    (_, kept) = device.subscribe("state")
    assert (kept.body, kept.retain) == (b"on", True)
    assert device.unsubscribe("a/#")[0].kind == mqtt.UNSUBACK


@pytest.mark.parametrize("when", ["connect", "disconnect"])
@pytest.mark.parametrize("seconds", [20, 500])
def test_a_changed_session_expiry_survives_a_restart(
    make_broker: Callable[..., Broker], clock: ManualClock, tmp_path: Path, when: str, seconds: int
) -> None:
    broker = make_broker(data=tmp_path)
    device = Device(broker, MQTT5)
    device.connect(clean=False, session_expiry=100)
    device.subscribe("a")
    if when == "disconnect":
        device.disconnect(session_expiry=seconds)
    else:
        device.disconnect()
        device = Device(broker, MQTT5)
        assert device.connect(clean=False, session_expiry=seconds).codes == b"\1\0"
    broker.close()  # without notifying the connected clients

    broker = make_broker(data=tmp_path)
    clock.advance(f"{seconds - 1}s")
    assert "mqtt-subscription-deviceqos1" in broker.vhosts["/"].queues
    clock.advance("1s")
    assert "mqtt-subscription-deviceqos1" not in broker.vhosts["/"].queues
    assert not broker._model.parameters
    broker.close()
    assert not make_broker(data=tmp_path)._model.parameters


def test_a_session_made_non_persistent_does_not_survive_a_restart(
    make_broker: Callable[..., Broker], clock: ManualClock, tmp_path: Path
) -> None:
    broker = make_broker(data=tmp_path)
    device = Device(broker, MQTT5)
    device.connect(clean=False, session_expiry=100)
    device.subscribe("a")
    device.disconnect()
    Device(broker, MQTT5).connect(clean=False)
    broker.close()
    broker = make_broker(data=tmp_path)
    clock.advance("1s")
    assert "mqtt-subscription-deviceqos1" not in broker.vhosts["/"].queues


@pytest.mark.parametrize("seconds", [604_800, 315_360_000])
def test_a_longer_maximum_keeps_a_session_beyond_a_day(
    make_broker: Callable[..., Broker], clock: ManualClock, seconds: int
) -> None:
    broker = make_broker()
    device = Device(broker, settings=ServerSettings(mqtt_max_session_expiry=seconds))
    device.connect(clean=False)
    device.subscribe("a")
    device.drop()
    clock.advance(f"{seconds - 1}s")
    assert "mqtt-subscription-deviceqos1" in broker.vhosts["/"].queues
    clock.advance("1s")
    assert "mqtt-subscription-deviceqos1" not in broker.vhosts["/"].queues


def test_a_session_expires_a_day_after_the_disconnect(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker()
    device = Device(broker)
    device.connect(clean=False)
    device.subscribe("a")
    assert "mqtt-subscription-deviceqos1" in broker.vhosts["/"].queues
    clock.advance("2d")  # a connected session does not expire
    device.disconnect()
    clock.advance("23h59m")
    assert "mqtt-subscription-deviceqos1" in broker.vhosts["/"].queues
    clock.advance("1m")
    assert "mqtt-subscription-deviceqos1" not in broker.vhosts["/"].queues


def test_a_clean_session_replaces_a_persistent_one(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker()
    device = Device(broker)
    device.connect(clean=False)
    device.subscribe("a")
    device.disconnect()
    device = Device(broker)
    assert device.connect(clean=True).codes == b"\0\0"
    assert not broker.vhosts["/"].queues


def test_a_client_identifier_has_only_one_connection(make_broker: Callable[..., Broker]) -> None:
    broker = make_broker()
    first, second = Device(broker, MQTT5), Device(broker, MQTT5)
    first.connect()
    first.subscribe("a")
    second.connect()
    (received,) = first.read()
    assert (received.kind, received.codes[0]) == (mqtt.DISCONNECT, Reason.SESSION_TAKEN_OVER)
    second.subscribe("a")
    second.publish("a", b"x")
    first.drop()
    assert second.publish("a", b"y")[0].body == b"y"


def test_a_will_is_published_unless_the_client_sends_disconnect(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker()
    watcher = Device(broker)
    watcher.connect("watcher")
    watcher.subscribe("gone/#")
    for number, leave in enumerate((Device.drop, Device.disconnect)):
        device = Device(broker)
        device.connect(will=(f"gone/{number}", b"bye", 1, True))
        leave(device)
    device = Device(broker, MQTT5)
    device.connect(will=("gone/5", b"bye", 0, False))
    device.disconnect(Reason.DISCONNECT_WITH_WILL)
    assert [each.topic for each in watcher.read()] == ["gone/0", "gone/5"]
    _, kept = watcher.subscribe("gone/0")
    assert (kept.body, kept.retain) == (b"bye", True)


def test_a_delayed_will_waits_for_the_client_to_reconnect(
    make_broker: Callable[..., Broker], clock: ManualClock, tmp_path: Path
) -> None:
    broker = make_broker(data=tmp_path)
    for name in ("back", "gone"):
        device = Device(broker, MQTT5)
        device.connect(
            name, session_expiry=100, will=(name, b"bye", 0, False), will_values={"will_delay": 20}
        )
        device.drop()
    broker.close()
    broker = make_broker(data=tmp_path)
    watcher = Device(broker, MQTT5)
    watcher.connect("watcher")
    watcher.subscribe("#")
    clock.advance("19s")
    Device(broker, MQTT5).connect("back", clean=False, session_expiry=100)
    assert not watcher.read()
    clock.advance("1s")
    (received,) = watcher.read()
    assert (received.topic, received.body, received.values) == ("gone", b"bye", {})


def test_a_delayed_will_is_retained_and_expires(
    make_broker: Callable[..., Broker], clock: ManualClock, tmp_path: Path
) -> None:
    broker = make_broker(data=tmp_path)
    sleeper, device = Device(broker, MQTT5), Device(broker, MQTT5)
    for each, name in ((sleeper, "sleeper"), (device, "device")):
        each.connect(
            name, session_expiry=1000, will=("gone", b"bye", 1, True),
            will_values={"will_delay": 20, "message_expiry": 30},
        )  # fmt: skip
    sleeper.subscribe("gone")
    sleeper.disconnect()
    device.drop()
    broker.close()
    broker = make_broker(data=tmp_path)
    clock.advance("19s")
    watcher = Device(broker, MQTT5)
    watcher.connect("watcher")
    assert not watcher.subscribe("gone")[1:]
    clock.advance("1s")
    assert [(each.body, each.values) for each in watcher.read()] == [
        (b"bye", {"message_expiry": 30})
    ]
    clock.advance("10s")
    (kept,) = watcher.subscribe("gone")[1:]
    assert (kept.body, kept.retain, kept.values) == (b"bye", True, {"message_expiry": 20})
    clock.advance("20s")
    assert not watcher.subscribe("gone")[1:]
    sleeper = Device(broker, MQTT5)
    sleeper.connect("sleeper", clean=False)
    assert not sleeper.early


@pytest.mark.parametrize("how", ["by connecting", "by leaving"])
def test_the_most_recent_session_expiry_applies(
    make_broker: Callable[..., Broker], clock: ManualClock, how: str
) -> None:
    broker = make_broker()
    device = Device(broker, MQTT5)
    device.connect(session_expiry=100)
    device.subscribe("a")
    if how == "by connecting":
        device.disconnect()
        device = Device(broker, MQTT5)
        assert device.connect(clean=False, session_expiry=500).codes == b"\1\0"
        device.drop()
    else:
        device.disconnect(session_expiry=500)
    clock.advance("499s")
    assert "mqtt-subscription-deviceqos1" in broker.vhosts["/"].queues
    clock.advance("1s")
    assert not broker.vhosts["/"].queues


def test_the_last_retained_message_of_a_topic_is_kept(
    make_broker: Callable[..., Broker], clock: ManualClock
) -> None:
    broker = make_broker()
    device = Device(broker, MQTT5)
    device.connect()
    device.publish("a/1", b"old", retain=True)
    device.publish("a/1", b"new", retain=True)
    device.publish("a/2", b"gone", retain=True)
    device.publish("a/2", b"", retain=True)
    device.publish("a/3", b"short", retain=True, message_expiry=5)
    kept = [(each.topic, each.body) for each in device.subscribe("a/+")[1:]]
    assert kept == [("a/1", b"new"), ("a/3", b"short")]
    clock.advance("5s")
    assert [each.topic for each in device.subscribe("a/#")[1:]] == ["a/1"]
    assert broker.vhosts["/"].queues["mqtt-retained"].message_count == 0
    assert not device.subscribe("a/#", options=0x10)[1:]
    broker.connect().channel().delete_queue("mqtt-retained")
    assert not device.subscribe("a/1")[1:]
    device.publish("a/1", b"again", retain=True)
    assert [each.body for each in device.subscribe("a/+")[1:]] == [b"again"]


@pytest.mark.parametrize(
    ("wanted", "topics"),
    [
        ("a/#", "a/b/c a a/b"),
        ("a/+", "a/b"),
        ("a/+/c", "a/b/c"),
        ("+/b", "ab/b a/b /b"),
        ("/#", "/b"),
        ("#", "a/b/c a ab/b a/b /b"),
    ],
)
def test_matching_retained_messages_are_sent_oldest_first(make_broker, wanted, topics):
    device = Device(make_broker())
    device.connect()
    for topic in ("a/b/c", "a", "ab/b", "a/b", "/b"):
        device.publish(topic, retain=True)
    assert [each.topic for each in device.subscribe(wanted)[1:]] == topics.split()


def test_subscribing_costs_the_same_however_many_other_devices_have_retained(make_broker):
    def beside(count):
        device = Device(make_broker())
        device.connect()
        for number in range(count):
            device.publish(f"devices/{number}/state", retain=True)
        device.subscribe("devices/0/#")
        return len(calls(lambda: device.subscribe("devices/1/#")))

    assert beside(20) >= beside(200)


@pytest.mark.parametrize(("version", "expected"), [(4, []), (MQTT5, [Reason.KEEP_ALIVE_TIMEOUT])])
def test_a_silent_client_times_out_after_one_and_a_half_intervals(
    make_broker, clock, version, expected
):
    device = Device(make_broker(), version)
    device.connect(keep_alive=20)
    clock.advance("14s")
    device.send(mqtt.PINGREQ)
    clock.advance("29s")
    assert not device.server.ending
    clock.advance("16s")
    assert device.server.ending
    assert [each.codes[0] for each in device.read()] == expected


@pytest.mark.parametrize("topic", ["", "a/#", "a" * 256], ids=["empty", "wildcard", "long"])
def test_an_unpublishable_will_is_rejected_at_connect(
    make_broker: Callable[..., Broker], topic: str
) -> None:
    device = Device(make_broker(), MQTT5)
    assert device.connect(will=(topic, b"x", 0, True)).codes[1] >= Reason.UNSPECIFIED
    assert device.server.ending


@pytest.mark.parametrize("name", ["receive_maximum", "maximum_packet_size"])
def test_a_client_with_a_limit_of_zero_is_rejected(
    make_broker: Callable[..., Broker], name: str
) -> None:
    answer = Device(make_broker(), MQTT5).connect(**{name: 0})
    assert answer.codes[1] == Reason.PROTOCOL_ERROR


def test_the_session_expiry_applies_even_if_the_will_is_rejected(
    make_broker: Callable[..., Broker],
) -> None:
    broker = make_broker()
    broker.add_user("ada", password="secret")
    broker.set_permissions("ada", configure=".*", write="^mqtt-", read=".*")
    device = Device(broker, MQTT5)
    device.connect(user="ada", password="secret", will=("a", b"x", 0, False), session_expiry=100)
    device.subscribe("b")
    assert broker.vhosts["/"].queues
    device.disconnect(Reason.DISCONNECT_WITH_WILL, session_expiry=0)
    assert not broker.vhosts["/"].queues


@pytest.mark.parametrize("body", [b"", b"new"], ids=["cleared", "replaced"])
def test_a_removed_retained_message_does_not_reappear_after_a_restart(make_broker, tmp_path, body):
    broker = make_broker(data=tmp_path)
    device = Device(broker)
    device.connect()
    device.publish("a", b"old", 1, retain=True)
    device.publish("a", body, 0, retain=True)
    broker.close()
    device = Device(make_broker(data=tmp_path))
    device.connect()
    assert b"old" not in [each.body for each in device.subscribe("a")]


def retained_after_restart(make_broker, directory):
    """Open a data directory, and return its retained messages as a subscriber receives them."""
    with make_broker(data=directory) as broker:
        device = Device(broker, MQTT5)
        device.connect()
        return [(each.body, each.qos, each.values) for each in device.subscribe("#")[1:]]


@pytest.mark.integration
def test_retained_qos_0_messages_survive_orderly_restarts(make_broker, clock, tmp_path):
    with make_broker(data=tmp_path) as broker:
        device = Device(broker, MQTT5)
        device.connect()
        for topic, body, qos in (
            ("upgraded", b"old", 0), ("upgraded", b"one", 1), ("z", b"old", 1), ("z", b"zero", 0),
            ("cleared", b"old", 0), ("cleared", b"", 0),
        ):  # fmt: skip
            device.publish(topic, body, qos, retain=True)
        device.publish("a", b"brief", 0, retain=True, user=[("unit", "C")], message_expiry=60)
    lasting = [(b"one", 1, {}), (b"zero", 0, {})]
    brief = (b"brief", 0, {"user": [("unit", "C")], "message_expiry": 60})
    assert retained_after_restart(make_broker, tmp_path) == [*lasting, brief]
    clock.advance(60)
    assert retained_after_restart(make_broker, tmp_path) == lasting


def test_retained_qos_0_messages_are_not_written_while_the_broker_runs(make_broker, tmp_path):
    broker = make_broker(data=tmp_path)
    device = Device(broker)
    device.connect()
    for number in range(100):
        device.publish("a", b"reading %d;" % number, 0, retain=True)
        broker.write_out()
    broker.close()
    stored = b"".join(each.read_bytes() for each in tmp_path.rglob("*") if each.is_file())
    assert (stored.count(b"reading "), stored.count(b"reading 99;")) == (1, 1)


@pytest.mark.parametrize("qos", [0, 1])
@pytest.mark.parametrize("server_closes_first", [False, True])
def test_a_will_that_is_retained_during_shutdown_survives(
    make_broker, tmp_path, qos, server_closes_first
):
    with make_broker(data=tmp_path) as broker:
        device = Device(broker)
        device.connect(will=("state", b"offline", qos, True))
        broker.on_close(device.drop)
        device.publish("state", b"online", 0, retain=True)
        if server_closes_first:  # the most recent callback runs first
            broker.on_close(device.drop)
    assert retained_after_restart(make_broker, tmp_path) == [(b"offline", qos, {})]


@pytest.mark.parametrize("delay", [0, 20])
@pytest.mark.parametrize("end", ["virtual host", "broker"])
def test_a_will_leaves_no_queues_in_a_closed_broker_or_deleted_vhost(
    make_broker, tmp_path, end, delay
):
    broker = make_broker(data=tmp_path)
    broker.add_vhost("v")
    device, vhost = Device(broker, MQTT5), broker.vhosts["v"]
    answer = device.connect(
        user="v:guest", password="guest", session_expiry=100,
        will=("a", b"bye", 1, True), will_values={"will_delay": delay},
    )  # fmt: skip
    assert answer.codes == b"\0\0"
    broker.close() if end == "broker" else broker.delete_vhost("v")
    assert [each.kind for each in device.read()] == [mqtt.DISCONNECT]
    left = list(vhost.queues)
    broker.close()
    make_broker(data=tmp_path)
    assert not left


def test_a_client_of_a_deleted_vhost_does_not_affect_its_successor(make_broker):
    broker, login = make_broker(), {"user": "v:guest", "password": "guest"}
    broker.add_vhost("v")
    old, new, newest = Device(broker), Device(broker), Device(broker)
    old.connect(**login)
    old.publish("a", b"old", retain=True)
    broker.delete_vhost("v")
    broker.add_vhost("v")
    new.connect(**login)
    assert [each.kind for each in new.subscribe("a")] == [mqtt.SUBACK]
    old.drop()
    newest.connect(**login)  # takes over the client ID
    assert new.server.ending


@pytest.mark.parametrize("durable", [False, True])
def test_mqtt_state_does_not_keep_a_deleted_vhost_in_memory(make_broker, tmp_path, durable):
    broker = make_broker(data=tmp_path if durable else None)
    broker.add_vhost("v")
    device, vhost = Device(broker), weakref.ref(broker.vhosts["v"])
    device.connect(user="v:guest", password="guest")
    device.publish("a", qos=0, retain=True)
    broker.delete_vhost("v")
    device.drop()
    del device
    gc.collect()
    assert vhost() is None


def test_the_will_delay_also_applies_when_an_administrator_closes_the_client(make_broker, clock):
    broker = make_broker()
    device, watcher = Device(broker, MQTT5), Device(broker)
    watcher.connect("watcher")
    watcher.subscribe("a")
    device.connect(session_expiry=100, will=("a", b"bye", 1, True), will_values={"will_delay": 20})
    device.server.model.close()
    device.read()
    assert not watcher.bodies()
    clock.advance("20s")
    assert watcher.bodies() == [b"bye"]


def test_a_delayed_will_is_discarded_after_a_clean_start_too(make_broker, clock):
    broker = make_broker()
    device, watcher = Device(broker, MQTT5), Device(broker)
    watcher.connect("watcher")
    watcher.subscribe("a")
    device.connect(session_expiry=100, will=("a", b"bye", 1, True), will_values={"will_delay": 20})
    device.drop()
    Device(broker, MQTT5).connect(clean=True)
    clock.advance("20s")
    assert not watcher.bodies()


def test_the_consumer_timeout_does_not_apply(make_broker, clock):
    device = Device(make_broker())
    device.connect()
    device.subscribe("a")
    device.publish("a")
    clock.advance("1d")
    assert not device.read()
    assert not device.server.ending


def test_a_will_with_a_subscription_identifier_is_rejected_at_connect(make_broker):
    device = Device(make_broker(), MQTT5)
    received = device.connect(will=("a", b"bye", 1, False), will_values={"subscription_id": [1]})
    assert received.codes[1] == Reason.PROTOCOL_ERROR


def test_a_message_is_retained_despite_the_queue_limit(make_broker):
    broker = make_broker()
    broker.vhosts["/"].limits.queues = 1
    device = Device(broker)
    device.connect()
    device.subscribe("a")
    device.publish("b", b"kept", retain=True)
    assert not device.server.ending
    assert [each.body for each in device.subscribe("b")[1:]] == [b"kept"]


@pytest.mark.parametrize(
    ("will_qos", "topic"), [(3, "a"), (0, "a\0")], ids=["invalid QoS", "null character"]
)
def test_a_malformed_mqtt_5_connect_gets_an_mqtt_5_reason_code(make_broker, will_qos, topic):
    answer = Device(make_broker(), MQTT5).connect(will=(topic, b"", will_qos, False))
    assert answer.codes[1] == Reason.MALFORMED_PACKET


def test_a_subscription_identifier_of_zero_is_a_protocol_error(make_broker):
    device = Device(make_broker(), MQTT5)
    device.connect()
    (answer,) = device.subscribe("a", subscription_id=[0])
    assert (answer.kind, answer.codes[0]) == (mqtt.DISCONNECT, Reason.PROTOCOL_ERROR)
